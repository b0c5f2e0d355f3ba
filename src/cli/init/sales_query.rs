//! Writes what `init` takes for the revenue as a query in the database's dialect, which `--sql` accepts. Pure.
//!
//! Invariant: unless it `needs_view`, it has the roles of the proposed metric.

use holdfast_capture::source_settings::SourceKind;
use holdfast_model::column_name::words;
use holdfast_model::money::currency_digits;
use holdfast_model::schema::is_plain_name;
use sqlparser::keywords::ALL_KEYWORDS;

use super::line_totals::LineEvidence;
use super::names::unique;
use super::proposal::{ColumnChoices, TableProposal};
use super::roles::{ColumnRoles, RoleSearch, SqlParts};
use super::schema::{ReachedColumn, ShopSchema, TableLink};
use super::shop::find_sales;
use super::survey::SurveyedColumn;
use super::{cancelled, meaning};

pub struct SalesQuery {
    pub sales: usize,
    pub roles: ColumnRoles,
    /// A table with one row for a sale, which names its seller.
    link: Option<SellerLink>,
    /// The columns of the sales whose product is the amount, unless a flag gives that.
    pub factors: Vec<String>,
    /// The fraction that is taken off it.
    pub discount: Option<String>,
    /// `None` until rows were read, or if they do not tell.
    pub lines: Option<LineEvidence>,
    /// In all rows that were read.
    pub lacks_amounts: bool,
    /// No table with inherited columns gives it.
    pub needs_view: bool,
}

struct SellerLink {
    /// From the sales to the row that it refers to.
    path: Vec<TableLink>,
    link: TableLink,
    seller: usize,
}

fn seller_link(schema: &ShopSchema, sales: usize) -> Option<SellerLink> {
    schema.paths(sales).into_iter().filter(|path| schema.is_within_sale(path)).find_map(|path| {
        let parent = path.last().map_or(sales, |link| link.parent);
        schema.links.iter().flatten().filter(|link| link.parent == parent).find_map(|link| {
            let child = &schema.tables[link.child];
            let seller = child.columns.iter().position(|it| it.is_int_or_text() && meaning::is_seller(&it.name))?;
            let is_single = child.key() == [child.columns[link.column].name.as_str()];
            is_single.then(|| SellerLink { path: path.clone(), link: *link, seller })
        })
    })
}

impl SalesQuery {
    /// `has_proposal`: tables with inherited columns were found. `None`: no time or no amount is known.
    pub fn new(schema: &ShopSchema, named: &[usize], choices: &ColumnChoices, has_proposal: bool) -> Option<Self> {
        let (sales, _) = find_sales(schema, named, choices);
        let none = || Some(String::new());
        let of_amount = ColumnChoices { merchant: none(), time: none(), currency: none(), ..ColumnChoices::default() };
        let own = TableProposal::new(schema.tables[sales].clone(), &of_amount).ok()?;
        let with = |roles, link, needs_view| Self {
            sales,
            roles,
            link,
            factors: own.factors.clone(),
            discount: own.discount.clone(),
            lines: None,
            lacks_amounts: false,
            needs_view,
        };
        let on_chain = RoleSearch::new(schema, sales, None).choose(choices).ok().filter(|_| has_proposal);
        let is_plain =
            named.len() <= 1 && choices.keep.is_empty() && choices.key.is_none() && choices.merchant != none();
        let free =
            RoleSearch::new(schema, sales, None).with_several_parents().choose(choices).ok().filter(|_| is_plain);
        let can_own = |roles: &ColumnRoles| roles.merchant.iter().all(|it| schema.column(&it.value).is_int_or_text());
        let free = free.filter(|roles| roles.has_all(choices) && can_own(roles)).map(|mut roles| {
            let is_sure =
                |it: &ReachedColumn| choices.merchant.is_some() || meaning::is_seller(&schema.column(it).name);
            roles.merchant = roles.merchant.filter(|it| roles.has_real_merchant && is_sure(&it.value));
            roles.has_real_merchant = roles.merchant.is_some();
            let link = seller_link(schema, sales).filter(|_| !roles.has_real_merchant);
            with(roles, link, true)
        });
        let found = match on_chain {
            Some(roles) => free
                .filter(|free| free.has_seller() && !roles.has_real_merchant)
                .unwrap_or_else(|| with(roles, None, false)),
            None => free?,
        };
        (found.roles.time.is_some() && (found.roles.amount.is_some() || !found.factors.is_empty())).then_some(found)
    }

    pub fn has_seller(&self) -> bool {
        self.roles.has_real_merchant || self.link.is_some()
    }

    /// Those whose rows may change it.
    pub fn tables(&self) -> impl Iterator<Item = usize> {
        self.roles
            .statuses
            .iter()
            .map(|status| status.table)
            .chain(self.roles.currency.iter().map(|it| it.value.table))
            .chain([self.sales])
    }

    pub fn text(&self, schema: &ShopSchema, database: &str, server: SourceKind) -> String {
        let mut from = JoinedTables { schema, database, server, aliases: Vec::new(), text: String::new() };
        from.alias(&[], self.sales);
        let ColumnRoles { merchant, time, currency, statuses, amount, filter, .. } = &self.roles;
        let seller = match (merchant.as_ref().filter(|_| self.roles.has_real_merchant), &self.link) {
            (Some(merchant), _) => from.column(&merchant.value),
            (None, Some(link)) => from.seller(link, self.sales),
            (None, None) => "null".into(),
        };
        let mut selected = vec![format!("{seller} as seller")];
        selected.extend(time.iter().map(|time| format!("date({}) as day", from.time(&time.value))));
        let is_currency =
            |it: &ReachedColumn| !self.roles.has_real_merchant || merchant.as_ref().is_none_or(|own| own.value != *it);
        selected.extend(
            currency
                .iter()
                .filter(|it| is_currency(&it.value))
                .map(|it| format!("{} as currency", from.column(&it.value))),
        );
        let groups: Vec<String> =
            (if seller == "null" { 2 } else { 1 }..=selected.len()).map(|place| place.to_string()).collect();
        let own = |from: &JoinedTables<'_>, name: &String| format!("{}.{}", from.aliases[0].1, from.quoted(name));
        let discount = self.discount.iter().map(|name| format!("(1 - coalesce({}, 0))", own(&from, name)));
        let product = self.factors.iter().map(|name| own(&from, name)).chain(discount).collect::<Vec<_>>().join(" * ");
        let amount = amount.as_ref().map_or(product, |parts| from.sql(parts));
        let is_cents = words(&amount).iter().any(|word| word == "cents") && !amount.contains('/');
        let units = currency.as_ref().filter(|_| is_cents).and_then(|it| from.minor_units(&it.value));
        selected.push(match units {
            Some(units) => format!("sum(({amount}) * {units}) as revenue"),
            None => format!("sum({amount}){} as revenue", if is_cents { " / 100.0" } else { "" }),
        });
        let mut conditions: Vec<String> = match filter {
            Some(parts) => Vec::from_iter(Some(from.sql(parts)).filter(|text| !text.trim().is_empty())),
            None => statuses.iter().filter_map(|status| from.condition(status)).collect(),
        };
        // A row without a time is one that was not paid yet. A view would miss it in totals over all days.
        let may_lack = |column: &SurveyedColumn| column.may_be_null || !column.is_time();
        if let Some(time) = time.as_ref().filter(|time| self.needs_view && may_lack(schema.column(&time.value))) {
            conditions.iter_mut().filter(|_| filter.is_some()).for_each(|own| *own = format!("({own})"));
            conditions.push(format!("{} is not null", from.time(&time.value)));
        }
        let filter =
            if conditions.is_empty() { String::new() } else { format!("where {}\n", conditions.join("\n  and ")) };
        format!("select {}\n{}{filter}group by {}", selected.join(", "), from.text, groups.join(", "))
    }
}

/// A `from` that grows by the columns that are asked of it.
struct JoinedTables<'a> {
    schema: &'a ShopSchema,
    database: &'a str,
    server: SourceKind,
    /// Of the table at the end of each path.
    aliases: Vec<(Vec<TableLink>, String)>,
    text: String,
}

impl JoinedTables<'_> {
    fn quoted(&self, name: &str) -> String {
        match self.server {
            SourceKind::Postgres if !is_plain_name(name) || name != name.to_lowercase() => {
                format!("\"{}\"", name.replace('"', "\"\""))
            }
            _ if !is_plain_name(name) => format!("`{}`", name.replace('`', "``")),
            _ => name.to_owned(),
        }
    }

    /// With its alias behind it.
    fn new_table(&mut self, path: Vec<TableLink>, table: usize) -> (String, String) {
        let (name, is_postgres) = (self.schema.name(table), self.server == SourceKind::Postgres);
        let letter =
            words(name).last().and_then(|word| word.chars().next()).filter(char::is_ascii_lowercase).unwrap_or('t');
        let alias = unique(&letter.to_string(), |alias| self.aliases.iter().any(|known| known.1 == alias));
        self.aliases.push((path, alias.clone()));
        let name = match ALL_KEYWORDS.binary_search(&name.to_uppercase().as_str()) {
            Ok(_) if is_postgres => format!("\"{name}\""),
            Ok(_) => format!("`{name}`"),
            Err(_) => self.quoted(name),
        };
        let schema = if is_postgres && self.database != "public" {
            format!("{}.", self.quoted(self.database))
        } else {
            String::new()
        };
        (format!("{schema}{name} {alias}"), alias)
    }

    fn on(&self, link: &TableLink, child: &str, parent: &str) -> String {
        let (columns, key) = (&self.schema.tables[link.child].columns, self.schema.tables[link.parent].key());
        let scope = link.scope.map(|at| &columns[at].name);
        let pair = |own: &String| {
            let other = scope.filter(|scope| *scope == own).unwrap_or(&columns[link.column].name);
            format!("{parent}.{} = {child}.{}", self.quoted(own), self.quoted(other))
        };
        key.iter().map(pair).collect::<Vec<_>>().join(" and ")
    }

    fn alias(&mut self, path: &[TableLink], table: usize) -> String {
        if let Some((_, alias)) = self.aliases.iter().find(|known| known.0 == path) {
            return alias.clone();
        }
        let child = path.split_last().map(|(link, before)| (link, self.alias(before, link.child)));
        let (written, alias) = self.new_table(path.to_vec(), table);
        self.text += &match child {
            Some((link, child)) => format!("join {written} on {}\n", self.on(link, &child, &alias)),
            None => format!("from {written}\n"),
        };
        alias
    }

    fn seller(&mut self, SellerLink { path, link, seller }: &SellerLink, sales: usize) -> String {
        let parent = self.alias(path, path.last().map_or(sales, |link| link.parent));
        let (written, alias) = self.new_table([path.as_slice(), &[*link]].concat(), link.child);
        self.text += &format!("join {written} on {}\n", self.on(link, &alias, &parent));
        format!("{alias}.{}", self.quoted(&self.schema.tables[link.child].columns[*seller].name))
    }

    fn column(&mut self, column: &ReachedColumn) -> String {
        format!("{}.{}", self.alias(&column.path, column.table), self.quoted(&self.schema.column(column).name))
    }

    /// `None`: each currency that was seen has a hundred.
    fn minor_units(&mut self, currency: &ReachedColumn) -> Option<String> {
        let others = self.schema.column(currency).values.iter().filter(|code| currency_digits(code) != 2);
        let when = |code: &String| {
            format!(" when '{}' then {}", code.replace('\'', "''"), 1.0 / 10f64.powi(currency_digits(code).into()))
        };
        let cases: String = others.map(when).collect();
        (!cases.is_empty()).then(|| format!("case {}{cases} else 0.01 end", self.column(currency)))
    }

    fn time(&mut self, time: &ReachedColumn) -> String {
        let (name, column) = (self.column(time), self.schema.column(time));
        let seconds =
            if column.ticks_in_second > 1 { format!("{name} / {}.0", column.ticks_in_second) } else { name.clone() };
        match self.server {
            _ if column.is_time() => name,
            SourceKind::Postgres => format!("to_timestamp(nullif({seconds}, 0))"),
            _ => format!("from_unixtime(nullif({seconds}, 0))"),
        }
    }

    fn sql(&mut self, parts: &SqlParts) -> String {
        parts
            .iter()
            .map(|(text, column)| column.as_ref().map_or_else(|| text.clone(), |column| self.column(column)))
            .collect()
    }

    fn condition(&mut self, status: &ReachedColumn) -> Option<String> {
        let (table, column) = (&self.schema.tables[status.table], self.schema.column(status));
        cancelled::condition(table, column, "")?;
        let name = self.column(status);
        // MySQL has no `ilike`.
        Some(
            cancelled::condition(table, column, &name)?
                .replace(&format!("{name} ilike"), &format!("lower({name}) like")),
        )
    }
}
