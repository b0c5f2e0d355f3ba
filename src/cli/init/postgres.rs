//! Looks at the tables of one schema in a PostgreSQL database, and says which rights capture needs there.
//!
//! Invariant: a partitioned table is proposed as one, and its partitions never.

use std::collections::BTreeMap;

use holdfast_capture::cascade::foreign_key::ReferentialAction;
use holdfast_capture::pgoutput::catalog::{CatalogRelation, GeneratedKind, ServerCatalog, qualified};
use holdfast_capture::pgoutput::setup::PUBLISHES_GENERATED;
use holdfast_capture::postgres::client::PostgresClient;
use holdfast_capture::postgres::connection::PostgresConnection;
use holdfast_capture::rows::table_names::{TableName, TablePattern};
use holdfast_capture::settings::Settings;
use holdfast_capture::source_settings::SourceKind;
use holdfast_model::schema::{ColumnType, MAX_COLUMN_PRECISION};
use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::database::{CaptureAccess, ReportSession, SourceDatabase, failed};
use super::declared::declared;
use super::schema::{DeclaredReference, ShopSchema};
use super::server_zone::{COMPARED_WEEKS, ServerZone};
use super::survey::{SourceType, TableSurvey};
use crate::failure::CommandFailure;
use crate::ingest_file::listed;

/// For a `numeric` that declares no digits.
const ANY_NUMERIC: ColumnType = ColumnType::Decimal { precision: MAX_COLUMN_PRECISION, scale: 6 };

const READABLE_TABLES: &str = "\
    select coalesce(json_object_agg(c.oid, nspname), '{}') from pg_class c join pg_namespace n on n.oid = relnamespace \
     where relkind in ('r', 'p') and not relispartition and relpersistence = 'p' and nspname !~ '^(pg_|information_schema$)' \
       and has_schema_privilege(n.oid, 'usage') and has_any_column_privilege(c.oid, 'select')";

const KEYS: &str = "\
    select coalesce(json_agg(json_build_array(conname, conrelid::int8, conkey, confrelid::int8, coalesce(confkey, '{}')) \
                             order by conname), '[]') \
      from pg_constraint where contype in ('p', 'f') and conparentid = 0";

/// This session has set its own zone, which hides the server's. `initdb` gives the log the same one.
const USUAL_ZONE: &str = "\
coalesce((select substr(s, 10) from pg_db_role_setting, unnest(setconfig) s \
where s ilike 'timezone=%' and setrole = 0 and setdatabase in (0, (select oid from pg_database where datname = current_database())) \
order by setdatabase desc limit 1), current_setting('log_timezone'))";

/// Its name, its table and columns, and those of its parent. A primary key has the parent 0.
type Key = (String, u32, Vec<u16>, u32, Vec<u16>);

pub struct PostgresDatabase {
    connection: PostgresConnection,
    role: String,
    /// By oid: the table's schema.
    readable: BTreeMap<u32, String>,
}

impl PostgresDatabase {
    pub async fn connect(access: &CaptureAccess) -> Result<Self, CommandFailure> {
        let client = PostgresClient::new(&access.settings, access.password.as_deref(), Settings::defaults().into());
        let client = client.map_err(|error| super::usage(error.to_string()))?;
        let mut connection = client.connect().await.map_err(|error| access.not_connected(error))?;
        let readable = connection.json(READABLE_TABLES).await.map_err(failed)?;
        Ok(Self { connection, role: escape_identifier(&client.user), readable })
    }
}

fn survey(catalog: &ServerCatalog, table: &CatalogRelation, key: Vec<String>) -> TableSurvey {
    let columns =
        Vec::from_iter(table.columns.iter().map(|column| (catalog.declared(column, None), !column.is_not_null)));
    let mut survey = declared(&table.name.table, &columns, key);
    for ((surveyed, column), (declared, _)) in survey.columns.iter_mut().zip(&table.columns).zip(&columns) {
        surveyed.source_type = catalog.type_name(column).map_or(SourceType::Plain, SourceType::of_postgres);
        if let Some(labels) = catalog.labels(column) {
            surveyed.source_type = SourceType::Enum;
            (surveyed.values, surveyed.has_all_values) = (labels.iter().map(|it| it.0.clone()).collect(), true);
        }
        match &*declared.sql_type {
            _ if column.generated != GeneratedKind::No && catalog.major_version < PUBLISHES_GENERATED => {
                surveyed.kind = Err("generated columns are not logged before PostgreSQL 18".into());
            }
            "boolean" => surveyed.kind = Ok(ColumnType::Bool),
            "numeric" => {
                let remark = format!(
                    "has no scale, and is read as {ANY_NUMERIC}; answers state a row with more digits as missing"
                );
                (surveyed.kind, surveyed.remark, surveyed.is_narrowed) = (Ok(ANY_NUMERIC), Some(remark), true);
            }
            _ => {}
        }
    }
    survey
}

fn order_by(order: Option<(&String, &str)>) -> String {
    order.map(|(key, direction)| format!("order by {} {direction}", escape_identifier(key))).unwrap_or_default()
}

impl SourceDatabase for PostgresDatabase {
    const KIND: SourceKind = SourceKind::Postgres;

    fn quoted(name: &str) -> String {
        escape_identifier(name)
    }

    async fn texts(&mut self, sql: &str) -> Result<Vec<Vec<String>>, CommandFailure> {
        self.connection
            .try_query(sql)
            .await
            .map_err(failed)?
            .map_err(|refusal| CommandFailure::failed(refusal.reason()))
    }

    async fn report(&mut self, session: &ReportSession<'_>, sql: &str) -> Result<Vec<Vec<String>>, CommandFailure> {
        let (schema, zone, timeout) =
            (escape_identifier(session.database), escape_literal(session.zone), session.timeout.as_millis());
        let settings = format!(
            "set local search_path = {schema}, public; set local timezone = {zone}; set local statement_timeout = {timeout}"
        );
        self.texts(&format!("begin read only; {settings}")).await?;
        let answer = self.connection.try_query_within(sql, session.timeout * 2).await.map_err(failed)?;
        self.texts("rollback").await?;
        answer.map_err(|refusal| CommandFailure::failed(refusal.reason()))
    }

    async fn zone(&mut self) -> Result<ServerZone, CommandFailure> {
        let query = format!(
            "select (extract(epoch from (t at time zone {USUAL_ZONE}) - (t at time zone 'UTC')) / 60)::int \
               from (select now() - (n - 1) * interval '168 hours' t from generate_series(1, {COMPARED_WEEKS}) n) weeks \
              order by t desc"
        );
        let offsets = self.texts(&query).await?.concat();
        let weekly_offsets = offsets.iter().map(|minutes| minutes.parse().unwrap_or(0)).collect();
        Ok(ServerZone { weekly_offsets, knows_names: true })
    }

    async fn comment(&mut self, table: &TableName, column: &str) -> Result<String, CommandFailure> {
        let (table, column) = (escape_literal(&qualified(table)), escape_literal(column));
        let query = format!(
            "select col_description(attrelid, attnum) from pg_attribute where attrelid = {table}::regclass and attname = {column}"
        );
        Ok(self.texts(&query).await?.concat().concat())
    }

    /// The schema of the first table that is named with one; else `public`, or the only one.
    async fn name(&mut self, named: &[String]) -> Result<String, CommandFailure> {
        let mut all = Vec::from_iter(self.readable.values().cloned());
        all.sort();
        all.dedup();
        let mut wanted = named.iter().filter_map(|name| Some(name.split_once('.')?.0)).chain(["public"]);
        let reason = match (wanted.find(|name| all.iter().any(|it| it == name)), &all[..]) {
            (Some(name), _) => return Ok(name.to_owned()),
            (None, [only]) => return Ok(only.clone()),
            (None, []) => format!(
                "the role may read no table; an administrator can change that: grant select on all tables in schema public to {};",
                self.role
            ),
            (None, _) => format!("name a table as --table SCHEMA.TABLE; the schemas are {}", listed(&all)),
        };
        Err(CommandFailure::failed(reason))
    }

    async fn schema(&mut self, schema: &str) -> Result<ShopSchema, CommandFailure> {
        let all = TablePattern { text: String::new(), name: TableName::new(schema, "%"), is_excluded: false };
        let catalog: ServerCatalog = self.connection.json(&ServerCatalog::query([&all])).await.map_err(failed)?;
        let keys: Vec<Key> = self.connection.json(KEYS).await.map_err(failed)?;
        let is_meant = |oid: &u32| self.readable.get(oid).is_some_and(|it| it == schema);
        let mut oids = Vec::from_iter(catalog.relations.keys().copied().filter(is_meant));
        oids.sort_by_key(|oid| &catalog.relations[oid].name);
        let index = |oid: &u32| oids.iter().position(|it| it == oid);
        let names = |oid: &u32, numbers: &[u16]| {
            let column = |number: &u16| catalog.relations.get(oid)?.columns.iter().find(|it| it.number == *number);
            Vec::from_iter(numbers.iter().map(|number| column(number).map(|it| it.name.clone()).unwrap_or_default()))
        };
        let table = |oid: &u32| {
            let key = keys.iter().find(|(_, table, _, parent, _)| table == oid && *parent == 0);
            survey(&catalog, &catalog.relations[oid], key.map(|key| names(oid, &key.2)).unwrap_or_default())
        };
        let reference = |(name, child, columns, parent, parent_columns): &Key| {
            Some(DeclaredReference {
                name: name.clone(),
                child: index(child).filter(|_| *parent != 0)?,
                parent: index(parent),
                columns: names(child, columns).into_iter().zip(names(parent, parent_columns)).collect(),
                // Whatever it does is logged, so capture need not know.
                on_delete: ReferentialAction::Restrict,
                acts: false,
            })
        };
        Ok(ShopSchema::new(oids.iter().map(table).collect(), keys.iter().filter_map(reference).collect()))
    }

    fn grants(&self, tables: &[TableName]) -> Vec<String> {
        let role = &self.role;
        let selects = tables.iter().map(|name| format!("grant select on {} to {role};", qualified(name)));
        selects.chain([format!("alter role {role} replication;")]).collect()
    }

    async fn values(
        &mut self,
        table: &TableName,
        column: &str,
        order: Option<(&String, &str)>,
    ) -> Result<Vec<String>, CommandFailure> {
        let column = escape_identifier(column);
        let table = qualified(table);
        let order = order_by(order);
        let query = format!(
            "select distinct v collate \"C\" from (select {column}::text as v from {table} {order} limit 10000) as some_rows \
             where length(v) <= 100 limit 100"
        );
        self.connection.query(&query).await.map_err(failed)
    }

    async fn cells(
        &mut self,
        table: &TableName,
        column: &str,
        order: Option<(&String, &str)>,
    ) -> Result<Vec<String>, CommandFailure> {
        let column = escape_identifier(column);
        let table = qualified(table);
        let order = order_by(order);
        let query = format!(
            "select left(v::text, 200) from (select {column} as v from {table} {order} limit 1000) as some_rows where v is not null"
        );
        self.connection.query(&query).await.map_err(failed)
    }

    async fn greatest(&mut self, table: &TableName, column: &str) -> Result<Option<i64>, CommandFailure> {
        let (column, table) = (escape_identifier(column), qualified(table));
        let query = format!("select max(n) from (select {column} as n from {table} limit 1000) as first_rows");
        Ok(self.connection.query(&query).await.map_err(failed)?.pop().and_then(|number| number.parse().ok()))
    }
}
