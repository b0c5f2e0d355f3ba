//! Turns a change of a message into upserts and deletes of a `[[table]]`. Pure.
//!
//! The key index knows a row by merchant and key, and each partition has its own. So a row that moves is deleted at its old merchant.
//! A connector that starts again repeats all messages from some point on, so each merchant's last message for a key stays the same.
//!
//! Invariant: an old row only says where the row was. A change is refused if that is not known for sure.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_model::rows::{EMPTIED_COLUMNS, PARTIAL_ROW};
use holdfast_model::schema::{Column, Table};
use holdfast_model::zone::Tz;
use xxhash_rust::xxh3::xxh3_64;

use super::decode::field::{FieldTypes, ValueUnit};
use super::decode::json::{RawJson, RawObject};
use super::decode::value::{ColumnValue, FieldReader};
use super::decode::{MessageChange, MessageFormat};
use super::kept_owners::EarlierOwner;

/// In place of a large value that an update has not changed: as a text, and as bytes.
const UNAVAILABLE: [&str; 2] = ["__debezium_unavailable_value", "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="];
const WHOLE_ROWS: &str = "give the table `replica identity full`, or binlog_row_image=FULL, and take a new snapshot";

const DISPUTED: &str = "its key was last in another partition or table, with another merchant or a delete, and nothing orders \
    the two. That happens after partitions are added. If tables repeat their keys, add the merchant to `key`";
const UNKNOWN_OWNER: &str =
    "its row may be counted under another merchant, by a message that was gone before merchants were kept";

/// All that decides how messages become rows.
#[derive(Debug, Clone)]
pub struct RowRules {
    pub table: Arc<Table>,
    pub format: MessageFormat,
    /// By column.
    pub units: Vec<Option<ValueUnit>>,
    pub zone: Tz,
    pub keeps_owners: bool,
}

/// By column.
pub type ColumnValues<'a> = Vec<ColumnValue<'a>>;

/// Why a change cannot be counted.
pub struct ChangeFault {
    pub reason: String,
    /// The `row_hash` of the only row that it concerns.
    pub row: Option<u64>,
}

impl From<String> for ChangeFault {
    fn from(reason: String) -> Self {
        Self { reason, row: None }
    }
}

impl RowRules {
    pub fn digest(&self) -> u64 {
        let describe = |(it, unit): (&Column, _)| serde_json::json!([it.name, it.from, it.kind, it.dropped, unit]);
        let columns: Vec<_> = self.table.columns.iter().zip(&self.units).map(describe).collect();
        xxh3_64(serde_json::json!([self.format, self.zone.name(), columns]).to_string().as_bytes())
    }

    pub fn row_hash(&self, row: &[ColumnValue<'_>]) -> u64 {
        xxh3_64(self.table.row_key().map(|at| row[at].cell().shown() + "\0").collect::<String>().as_bytes())
    }
}

/// For the changes of one message.
pub struct ChangeReader<'r, 'a> {
    pub rules: &'r RowRules,
    pub types: &'r FieldTypes,
    /// The message's.
    pub key: &'r RawObject<'a>,
    pub may_invent: bool,
    /// The columns that the lane's rows have had. Rows from before a column existed have null in it.
    pub seen: &'r mut BTreeSet<usize>,
}

impl<'a> ChangeReader<'_, 'a> {
    /// Adds rows with their weights. Those before a fault count, too.
    pub fn read(
        &mut self,
        change: &MessageChange<'a>,
        rows: &mut Vec<(i64, ColumnValues<'a>)>,
    ) -> Result<(), ChangeFault> {
        let table = &self.rules.table;
        let (new, old) = match change {
            MessageChange::Insert(new) => (new, None),
            _ if table.key.is_empty() => {
                return Err("an update or delete needs a table with a `key`".to_owned().into());
            }
            MessageChange::Update { old, new } => (new, Some(old.as_ref().unwrap_or(self.key))),
            MessageChange::Delete(old) => {
                rows.push((-1, self.old_key(&old.clone().over(self.key))?));
                return Ok(());
            }
        };
        let (key, mut stays) = (self.key_of(new)?, old.is_some_and(|old| self.has_same_key(old, new)));
        if let Some(old) = old.filter(|_| !stays) {
            let mut old = self.old_key(old)?;
            table.version.iter().for_each(|at| old[*at] = key[*at].clone());
            stays = old == key;
            rows.extend((!stays).then_some((-1, old)));
        }
        self.keyed_upsert(&key, (new, old), stays, rows)
    }

    /// The key of the change's row, and its merchant unless it is deleted. `None`: it cannot be read.
    pub fn kept_key(&self, change: &MessageChange<'a>) -> Option<ColumnValues<'a>> {
        match change {
            MessageChange::Insert(new) | MessageChange::Update { new, .. } => self.key_of(new).ok(),
            MessageChange::Delete(old) => {
                let (table, old) = (&self.rules.table, old.clone().over(self.key));
                // Outside of the replica identity, the connector invents values.
                let is_invented = |at: &usize| {
                    find(&old, &table.columns[*at])
                        .is_none_or(|field| self.may_invent && self.is_invented(&old, *at, field))
                };
                self.values_of(&old, table.key.iter().copied()).ok().filter(|_| !table.key.iter().any(is_invented))
            }
        }
    }

    /// As `read`, for a row whose `key` was counted under the `earlier` merchant.
    pub fn read_kept(
        &mut self,
        change: &MessageChange<'a>,
        key: &[ColumnValue<'a>],
        earlier: EarlierOwner,
        rows: &mut Vec<(i64, ColumnValues<'a>)>,
    ) -> Result<(), ChangeFault> {
        let before = match earlier {
            EarlierOwner::Unknown => {
                let read = self.read(change, rows);
                // In plain JSON, a new row looks like one that has moved.
                let may_have_moved =
                    self.rules.format == MessageFormat::Json && rows.iter().all(|(weight, _)| *weight != -1);
                let lacks_old_row = read.as_ref().is_err_and(|fault| fault.row.is_none());
                return if may_have_moved || lacks_old_row { Err(UNKNOWN_OWNER.to_owned().into()) } else { read };
            }
            EarlierOwner::Disputed => return Err(DISPUTED.to_owned().into()),
            EarlierOwner::NotCounted => None,
            EarlierOwner::Was(owner) => {
                let mut before = key.to_vec();
                before[self.rules.table.partition_by] = owner;
                Some(before)
            }
        };
        let (new, old) = match change {
            MessageChange::Insert(new) => (new, None),
            MessageChange::Update { old, new } => (new, old.as_ref()),
            MessageChange::Delete(_) => {
                rows.extend(before.map(|before| (-1, before)));
                return Ok(());
            }
        };
        // Debezium sends a delete and an insert instead.
        let left = old.map(|old| self.values_of(old, self.rules.table.key.iter().copied())).and_then(Result::ok);
        if left.is_some_and(|left| self.rules.table.key.iter().any(|at| left[*at] != key[*at])) {
            return Err("an update has changed its key, which keep_owners cannot follow".to_owned().into());
        }
        let stays = before.as_deref() == Some(key);
        rows.extend(before.filter(|_| !stays).map(|before| (-1, before)));
        self.keyed_upsert(key, (new, old), stays, rows)
    }

    /// As `upsert`. A fault names the row by its `key`.
    fn keyed_upsert(
        &mut self,
        key: &[ColumnValue<'a>],
        images: (&RawObject<'a>, Option<&RawObject<'a>>),
        stays: bool,
        rows: &mut Vec<(i64, ColumnValues<'a>)>,
    ) -> Result<(), ChangeFault> {
        let table = &self.rules.table;
        let upserted = match key[table.partition_by] == ColumnValue::NULL {
            true => Err(format!("it has no '{}'", table.columns[table.partition_by].name)),
            false => self.upsert(images, stays, rows),
        };
        upserted.map_err(|reason| {
            let is_replaced_by_next = !self.rules.table.key.is_empty() && self.rules.table.version.is_none();
            ChangeFault { reason, row: is_replaced_by_next.then(|| self.rules.row_hash(key)) }
        })
    }

    /// False if the texts alone do not show it.
    fn has_same_key(&self, old: &RawObject<'a>, new: &RawObject<'a>) -> bool {
        let table = &self.rules.table;
        let mut columns = table.row_key().chain(table.version).map(|at| &table.columns[at]);
        !self.may_invent && columns.all(|column| find(old, column) == find(new, column))
    }

    /// `stays`: the row was there before, under the same merchant and key.
    fn upsert(
        &mut self,
        (new, old): (&RawObject<'a>, Option<&RawObject<'a>>),
        stays: bool,
        rows: &mut Vec<(i64, ColumnValues<'a>)>,
    ) -> Result<(), String> {
        let RowRules { table, format, .. } = self.rules;
        let is_known = |(_, json): &(&str, RawJson<'_>)| is_available(*json);
        let (mut values, mut unchanged) = (vec![ColumnValue::NULL; table.columns.len()], Vec::new());
        for (at, column) in table.columns.iter().enumerate().filter(|(_, column)| !column.dropped) {
            let Some(field) = find(new, column) else {
                if self.seen.contains(&at) && *format != MessageFormat::Json {
                    return Err(format!("it lacks '{}'; if that was renamed, add the name to its `from`", column.name));
                }
                continue;
            };
            // Rows differ in which paths their JSON has.
            if !is_path_start(column, field.0) {
                self.seen.insert(at);
            }
            let before = || find(old?, column).filter(|it| is_known(it) && !it.1.is_null());
            match Some(field).filter(is_known).or_else(before) {
                Some(field) => {
                    values[at] = self.value(at, field)?;
                    if is_path_start(column, field.0) && values[at] != ColumnValue::NULL {
                        self.seen.insert(at);
                    }
                }
                None if stays => unchanged.push(at),
                None => return Err(format!("the connector has left out '{}'; {WHOLE_ROWS}", column.name)),
            }
        }
        if !unchanged.is_empty() {
            let mark = |(at, column): (usize, &Column)| match &values[at] {
                key if !column.nullable || table.version == Some(at) => key.clone(),
                value if *value != ColumnValue::NULL || unchanged.contains(&at) || column.dropped => ColumnValue::NULL,
                _ => ColumnValue::zero(column.kind),
            };
            rows.push((EMPTIED_COLUMNS, table.columns.iter().enumerate().map(mark).collect()));
        }
        rows.push((if unchanged.is_empty() { 1 } else { PARTIAL_ROW }, values));
        Ok(())
    }

    fn value(&self, at: usize, (name, json): (&str, RawJson<'a>)) -> Result<ColumnValue<'a>, String> {
        let RowRules { table, format, units, zone, .. } = self.rules;
        let (column, form) = (&table.columns[at], self.types.get(name).map(|it| &it.form));
        let reader = FieldReader { format: *format, form, unit: units[at], zone: *zone };
        let value = match is_path_start(column, name) {
            true => in_json_text(reader, column, (name, json)),
            false => reader.read(json, column.kind),
        };
        value.map_err(|reason| format!("{}: {reason}", column.name))
    }

    /// Merchant, key and version; null in all other columns. Of those three only the merchant may be null.
    fn key_of(&self, row: &RawObject<'a>) -> Result<ColumnValues<'a>, String> {
        self.values_of(row, self.rules.table.row_key().chain(self.rules.table.version))
    }

    fn values_of(&self, row: &RawObject<'a>, columns: impl Iterator<Item = usize>) -> Result<ColumnValues<'a>, String> {
        let table = &self.rules.table;
        let mut values = vec![ColumnValue::NULL; table.columns.len()];
        for at in columns {
            let field = find(row, &table.columns[at]).filter(|it| !it.1.raw().contains(UNAVAILABLE[0]));
            let may_be_null = at == table.partition_by && !table.key.contains(&at);
            let value = field.map(|field| self.value(at, field)).transpose()?;
            let value = value.filter(|it| may_be_null || *it != ColumnValue::NULL);
            values[at] = value.ok_or_else(|| format!("it has no '{}'", table.columns[at].name))?;
        }
        Ok(values)
    }

    fn old_key(&self, old: &RawObject<'a>) -> Result<ColumnValues<'a>, String> {
        let table = &self.rules.table;
        let is_unknown = |at: &usize| match find(old, &table.columns[*at]) {
            // Only the row's earlier message can tell.
            Some((_, json)) if json.is_null() && !table.key.contains(at) => false,
            Some(field) => self.may_invent && self.is_invented(old, *at, field),
            None => self.may_invent,
        };
        match table.row_key().find(is_unknown) {
            Some(at) => Err(unknown_old_value(&table.columns[at])),
            None => self.key_of(old),
        }
    }

    /// Outside of the replica identity, Debezium writes null, zero or the column's default. A real time shows a whole row.
    /// So does a value in a column that may be null, since no identity has one.
    fn is_invented(&self, old: &RawObject<'a>, at: usize, field: (&str, RawJson<'a>)) -> bool {
        let table = &self.rules.table;
        let is_zero = |json: RawJson<'_>| {
            let text = json.raw().trim_matches('"');
            matches!(text, "" | "0" | "00000000-0000-0000-0000-000000000000") || text.starts_with("1970-01-01T00:00:00")
        };
        let is_filler = |(name, json): (&str, RawJson<'_>)| {
            json.is_null()
                || is_zero(json)
                || self.types.get(name).and_then(|it| it.default.as_deref()) == Some(json.raw())
        };
        let shows_whole_row = |(name, json): &(Cow<'_, str>, RawJson<'_>)| {
            let is_optional = self.types.get(&**name).is_some_and(|it| it.is_optional && it.default.is_none());
            is_optional && self.key.get(name).is_none() && is_available(*json) && !is_filler((name, *json))
        };
        if is_filler(field) && old.0.iter().any(shows_whole_row) {
            return false;
        }
        let (time, is_in_key) = (find(old, &table.columns[table.time]), find(self.key, &table.columns[at]).is_some());
        // A partitioned table has its time in the primary key.
        let time = time.filter(|_| find(self.key, &table.columns[table.time]).is_none());
        match is_in_key {
            // `message.key.columns` can put any column there.
            true => !table.key.contains(&at) && is_filler(field) && time.is_none_or(is_filler),
            false => is_filler(field) && time.is_none_or(is_filler) || time.is_some_and(|it| is_zero(it.1)),
        }
    }
}

pub fn unknown_old_value(column: &Column) -> String {
    let name = &column.name;
    format!("it does not say which '{name}' the row had; set keep_owners = true in [source.kafka], or {WHOLE_ROWS}")
}

fn is_available(json: RawJson<'_>) -> bool {
    json.raw().len() < UNAVAILABLE[0].len() || !UNAVAILABLE.contains(&json.raw().trim_matches(['"', '[', ']']))
}

/// Each as its field's name and the rest.
fn paths(column: &Column) -> impl Iterator<Item = (&str, &str)> {
    column.from.iter().filter_map(|path| path.split_once('.'))
}

fn is_path_start(column: &Column, name: &str) -> bool {
    paths(column).any(|(start, _)| start == name)
}

/// Connectors send a JSON column as a text.
fn in_json_text(
    reader: FieldReader<'_>,
    column: &Column,
    (name, json): (&str, RawJson<'_>),
) -> Result<ColumnValue<'static>, &'static str> {
    let text = json.text().ok_or("it is not Unicode")?;
    let Some(whole) = RawJson::parse(&text) else {
        let is_plain = reader.format == MessageFormat::Json;
        return is_plain.then_some(ColumnValue::NULL).ok_or("its path begins in a text that is not JSON");
    };
    let rests = paths(column).filter(|(start, _)| *start == name);
    let found = rests.filter_map(|(_, rest)| rest.split('.').try_fold(whole, RawJson::child)).find(|it| !it.is_null());
    let reader = FieldReader { format: MessageFormat::Json, form: None, ..reader };
    found.map_or(Ok(ColumnValue::NULL), |json| reader.read(json, column.kind).map(ColumnValue::into_owned))
}

/// A column's field, with its name. If the row has the start of one of its paths, it is read only through those. A start that is a text
/// or null is given itself.
fn find<'r, 'a>(row: &'r RawObject<'a>, column: &'r Column) -> Option<(&'r str, RawJson<'a>)> {
    if column.from.is_empty()
        && let Some(json) = row.get(&column.name)
    {
        return Some((&column.name, json));
    }
    let mut starts = paths(column).filter_map(|(name, rest)| Some((name, row.get(name)?, rest))).peekable();
    if starts.peek().is_some() {
        let found = starts.filter_map(|(name, start, rest)| match start.is_string() || start.is_null() {
            true => Some((name, start)),
            false => Some(("", rest.split('.').try_fold(start, RawJson::child)?)),
        });
        return found.min_by_key(|(_, json)| json.is_null());
    }
    let exact = column.names().find_map(|name| Some((name.as_str(), row.get(name)?)));
    exact.or_else(|| row.0.iter().find(|(name, _)| column.fits(name).is_some()).map(|(name, json)| (&**name, *json)))
}
