//! Finds a table's merchant, time, status and currency among its own columns and its ancestors'. Pure.
//!
//! Invariant: all that is chosen lies on one chain of parents. Flags choose first, then what makes a sum right, then the merchant. What
//! the chain cannot reach is told.

use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, Tokenizer};

use super::proposal::{ColumnChoices, Decided, decided, guessed, means};
use super::schema::{ReachedColumn, ShopSchema, TableLink};
use super::survey::SurveyedColumn;
use super::text::shell_word;
use super::{cancelled, meaning};
use crate::ingest_file::listed;

/// A flag's SQL in parts, each with the column that it names.
pub type SqlParts = Vec<(String, Option<ReachedColumn>)>;

#[derive(Default)]
pub struct ColumnRoles {
    pub chain: Vec<TableLink>,
    pub merchant: Option<Decided<ReachedColumn>>,
    /// The merchant is one by its name or by a flag, and not a column that is used instead.
    pub has_real_merchant: bool,
    pub time: Option<Decided<ReachedColumn>>,
    pub currency: Option<Decided<ReachedColumn>>,
    /// The amounts' currency, if it is off the chain.
    pub unreachable_currency: Option<String>,
    /// Columns that may say whether a sale stands.
    pub statuses: Vec<ReachedColumn>,
    pub amount: Option<SqlParts>,
    pub filter: Option<SqlParts>,
    pub remarks: Vec<String>,
}

impl ColumnRoles {
    /// Has each flag that names a column found one?
    pub fn has_all(&self, choices: &ColumnChoices) -> bool {
        let roles =
            [(&choices.merchant, &self.merchant), (&choices.time, &self.time), (&choices.currency, &self.currency)];
        let has_amount = self.amount.as_ref().is_none_or(|parts| parts.iter().any(|(_, column)| column.is_some()));
        has_amount && roles.iter().all(|(flag, role)| role.is_some() || flag.as_ref().is_none_or(String::is_empty))
    }
}

pub struct RoleSearch<'a> {
    schema: &'a ShopSchema,
    table: usize,
    /// The nearest first.
    columns: Vec<ReachedColumn>,
    /// The chain cannot grow.
    is_fixed: bool,
    /// A view will join them, so they need not lie on one chain.
    has_several_parents: bool,
    roles: ColumnRoles,
}

impl<'a> RoleSearch<'a> {
    /// `chain`: the parents, if they are decided already.
    pub fn new(schema: &'a ShopSchema, table: usize, chain: Option<Vec<TableLink>>) -> Self {
        let of_path = |path: Vec<TableLink>| {
            let table = path.last().map_or(table, |link| link.parent);
            (0..schema.tables[table].columns.len()).map(move |column| ReachedColumn {
                path: path.clone(),
                table,
                column,
            })
        };
        let columns = schema.paths(table).into_iter().flat_map(of_path).collect();
        let is_fixed = chain.is_some();
        Self {
            schema,
            table,
            columns,
            is_fixed,
            has_several_parents: false,
            roles: ColumnRoles { chain: chain.unwrap_or_default(), ..Default::default() },
        }
    }

    pub fn with_several_parents(self) -> Self {
        Self { has_several_parents: true, ..self }
    }

    /// The column that `name` or `table.name` means.
    pub fn find(&self, flag: &str) -> Option<&ReachedColumn> {
        let is_meant = |it: &&ReachedColumn| {
            let name = &self.schema.column(it).name;
            let is_qualified =
                |(table, column)| means(Some(table), self.schema.qualifier(it)) && means(Some(column), name);
            means(Some(flag), name) || flag.rsplit_once('.').is_some_and(is_qualified)
        };
        self.columns.iter().filter(is_meant).min_by_key(|it| {
            let is_inexact = self.schema.column(it).name != flag;
            (!it.path.is_empty(), !self.fits(it), !self.schema.is_within_sale(&it.path), is_inexact)
        })
    }

    pub fn fits(&self, column: &ReachedColumn) -> bool {
        self.has_several_parents
            || self.roles.chain.starts_with(&column.path)
            || !self.is_fixed && column.path.starts_with(&self.roles.chain)
    }

    fn take(&mut self, column: &ReachedColumn) -> bool {
        let fits = self.fits(column);
        if fits && column.path.len() > self.roles.chain.len() {
            self.roles.chain.clone_from(&column.path);
        }
        fits
    }

    fn off_chain(&self, column: &ReachedColumn) -> String {
        let (label, table) = (self.schema.label(column), self.schema.name(self.table));
        let parents: Vec<&str> = self.roles.chain.iter().map(|link| self.schema.name(link.parent)).collect();
        match parents.is_empty() {
            true => format!("'{table}' does not inherit {label}"),
            false => {
                format!("'{table}' cannot inherit {label}: a table has one parent, and it follows {}", listed(&parents))
            }
        }
    }

    /// A name that means no column is left to the proposal, which has the error for it.
    fn named(&mut self, flag: &str, name: Option<&str>) -> Result<Option<Decided<ReachedColumn>>, String> {
        match name.and_then(|name| self.find(name)).cloned() {
            Some(column) if !self.take(&column) => {
                Err(format!("--{flag}: {}; a [[view]] can join both", self.off_chain(&column)))
            }
            found => Ok(found.map(|column| decided(column, format!("as --{flag} says")))),
        }
    }

    fn sql(&mut self, flag: &str, text: Option<&str>) -> Result<Option<SqlParts>, String> {
        let Some(text) = text else { return Ok(None) };
        if let Some(column) = self.named(flag, Some(text))? {
            return Ok(Some(vec![(text.to_owned(), Some(column.value))]));
        }
        let tokens = Tokenizer::new(&GenericDialect, text).with_unescape(false).tokenize();
        let tokens = tokens.map_err(|error| format!("--{flag}: {error}"))?;
        let (mut rest, mut parts) = (tokens.as_slice(), Vec::new());
        while !rest.is_empty() {
            let (length, name) = match rest {
                [Token::Word(table), Token::Period, Token::Word(column), ..] => {
                    (3, Some(format!("{}.{}", table.value, column.value)))
                }
                [Token::Word(_), Token::LParen, ..] => (2, None),
                [Token::Word(column), ..] => (1, Some(column.value.clone())),
                _ => (1, None),
            };
            let column = self.named(flag, name.as_deref())?.map(|column| column.value);
            parts.push((rest[..length].iter().map(Token::to_string).collect(), column));
            rest = &rest[length..];
        }
        Ok(Some(parts))
    }

    /// The columns that have a rank, the likeliest first, each by its best path.
    fn ranked<R: Ord>(&self, rank: impl Fn(&ReachedColumn, &SurveyedColumn) -> Option<R>) -> Vec<ReachedColumn> {
        let ranks = self.columns.iter().enumerate();
        let mut ranks: Vec<_> =
            ranks.filter_map(|(at, it)| Some((!self.fits(it), rank(it, self.schema.column(it))?, at))).collect();
        ranks.sort();
        let mut seen = std::collections::BTreeSet::new();
        ranks.iter().map(|(.., at)| self.columns[*at].clone()).filter(|it| seen.insert(self.schema.label(it))).collect()
    }

    fn first(&mut self, flag: &str, ranked: &[ReachedColumn]) -> Option<Decided<ReachedColumn>> {
        let others: Vec<String> =
            ranked.iter().skip(1).filter(|it| self.fits(it)).map(|it| self.schema.label(it)).collect();
        ranked.first().filter(|it| self.take(it)).map(|it| decided(it.clone(), guessed(flag, &others)))
    }

    pub fn choose(mut self, choices: &ColumnChoices) -> Result<ColumnRoles, String> {
        let (schema, merchant) = (self.schema, choices.merchant.as_deref());
        let is_usable = |link: &TableLink| {
            link.scope
                .is_none_or(|at| merchant.is_none() || means(merchant, &schema.tables[link.child].columns[at].name))
        };
        self.columns.retain(|it| it.path.iter().all(is_usable));
        self.roles.merchant = self.named("merchant", merchant)?;
        self.roles.has_real_merchant = self.roles.merchant.is_some();
        self.roles.time = self.named("time", choices.time.as_deref())?;
        self.roles.currency = self.named("currency", choices.currency.as_deref())?;
        self.roles.amount = self.sql("amount", choices.amount.as_deref())?;
        self.roles.filter = self.sql("where", choices.filter.as_deref())?;
        if choices.time.is_none() {
            self.guess_time();
        }
        let has_metric = merchant != Some("") && self.roles.time.is_some();
        if has_metric {
            self.find_statuses();
        }
        let needs_currency = has_metric && choices.currency.is_none();
        let has_currency = needs_currency && self.guess_currency(|path| schema.is_within_sale(path));
        if merchant.is_none() {
            self.guess_merchant();
        }
        if needs_currency && !has_currency {
            self.guess_distant_currency();
        }
        Ok(self.roles)
    }

    fn guess_time(&mut self) {
        let (schema, has_lines) = (self.schema, self.schema.has_lines(self.table));
        let is_time = |column: &SurveyedColumn| column.looks_like_time() && column.is_unwanted.is_none();
        let ranked = self.ranked(|it, column| {
            (is_time(column) && schema.is_within_sale(&it.path)).then(|| {
                let rank = meaning::time(&column.name);
                let is_later = rank == meaning::LATER_TIME;
                let is_checkout =
                    meaning::is_completion(&column.name) && cancelled::has_carts(&schema.tables[it.table]);
                // An item is sold when its order is. A payment or a refund has a time of its own.
                let is_unfit = is_later && has_lines || meaning::is_modification(&column.name);
                (
                    is_unfit,
                    has_lines && it.path.is_empty(),
                    it.path.len(),
                    is_later,
                    !is_checkout,
                    column.may_be_null,
                    rank,
                )
            })
        });
        self.roles.time = self.first("time", &ranked);
        let is_doubtful =
            |it: &Decided<ReachedColumn>| meaning::time(&schema.column(&it.value).name) == meaning::LATER_TIME;
        if !self.is_fixed && self.roles.time.as_ref().is_none_or(is_doubtful) {
            let others =
                self.ranked(|it, column| (is_time(column) && !it.path.is_empty()).then(|| meaning::time(&column.name)));
            let hint = match ranked.iter().find(|it| !self.fits(it)).or(others.first()) {
                Some(other) if self.fits(other) => {
                    format!("; --time {} takes a parent's", shell_word(&schema.label(other)))
                }
                Some(other) => format!("; {}; a [[view]] can join both", self.off_chain(other)),
                None => String::new(),
            };
            self.roles
                .remarks
                .push(format!("no column of '{}' looks like the time of a sale{hint}", schema.name(self.table)));
        }
    }

    fn find_statuses(&mut self) {
        let schema = self.schema;
        // The refund of a cancelled order is a refund still.
        let follows_order = !self.is_fixed || schema.has_lines(self.table);
        let ranked = self.ranked(|it, column| {
            let table = &schema.tables[it.table];
            let is_status =
                cancelled::is_sale_status(table, column) || cancelled::condition(table, column, "").is_some();
            (is_status && (it.path.is_empty() || follows_order && schema.is_within_sale(&it.path))).then_some(())
        });
        for column in ranked {
            match self.take(&column) {
                true => self.roles.statuses.push(column),
                false => {
                    self.roles.remarks.push(format!("cancelled orders may count, since {}", self.off_chain(&column)))
                }
            }
        }
    }

    fn currencies(&self, is_wanted: impl Fn(&[TableLink]) -> bool) -> Vec<ReachedColumn> {
        self.ranked(|it, column| {
            let rank = meaning::currency(&column.name).filter(|_| column.is_int_or_text() && is_wanted(&it.path))?;
            Some((it.path.len(), rank))
        })
    }

    /// Returns whether there is one on these paths.
    fn guess_currency(&mut self, is_wanted: impl Fn(&[TableLink]) -> bool) -> bool {
        let ranked = self.currencies(is_wanted);
        self.roles.currency = self.first("currency", &ranked);
        self.roles.unreachable_currency = ranked.first().filter(|it| !self.fits(it)).map(|it| self.off_chain(it));
        !ranked.is_empty()
    }

    /// That of what a sale names, such as its store or its price list.
    fn guess_distant_currency(&mut self) {
        let (schema, merchant) = (self.schema, self.roles.merchant.as_ref().map(|it| it.value.clone()));
        let is_merchants =
            |link: &TableLink| merchant.as_ref().is_some_and(|it| (it.table, it.column) == (link.child, link.column));
        if let Some(currency) = self.currencies(|path| path.last().is_some_and(is_merchants)).first() {
            let reason = format!("each has its own {}, so do not add them up", schema.label(currency));
            self.roles.currency = merchant.map(|merchant| decided(merchant, reason));
            return;
        }
        let is_found = self.guess_currency(|path| {
            path.split_last().is_some_and(|(_, before)| schema.is_within_sale(before))
                && schema.distance(path).0.is_none()
        });
        if !is_found {
            self.roles.unreachable_currency = self.currency_of_parts();
        }
    }

    /// If an order's payments or items have currencies, so has its total.
    fn currency_of_parts(&self) -> Option<String> {
        let schema = self.schema;
        let is_sale = |table| table == self.table || self.roles.chain.iter().any(|link| link.parent == table);
        let mut parts =
            schema.links.iter().flatten().filter(|link| is_sale(link.parent) && schema.is_within_sale(&[**link]));
        parts.find_map(|link| {
            let part = &schema.tables[link.child];
            let column = part.columns.iter().find(|it| it.is_int_or_text() && meaning::currency(&it.name).is_some())?;
            Some(format!("'{}' cannot inherit {}.{}", schema.name(self.table), part.name, column.name))
        })
    }

    fn guess_merchant(&mut self) {
        let schema = self.schema;
        let is_possible = |column: &SurveyedColumn| column.is_int_or_text() && column.is_unwanted.is_none();
        let merchants = self.ranked(|it, column| {
            // Elsewhere, `company` or `vendor` is rather the buyer's employer or a brand.
            let is_sure = || meaning::referred_thing(&column.name).is_some() || schema.is_within_sale(&it.path);
            let link = schema.links[it.table].iter().find(|link| link.column == it.column);
            let by_table = || Some(meaning::merchant(&meaning::nouns(schema.name(link?.parent)).concat())? + 10_000);
            let rank = meaning::merchant(&column.name).filter(|_| is_sure()).or_else(by_table)?;
            let repeats_link = !it.path.is_empty() && schema.tables[it.table].key() == [column.name.as_str()];
            (is_possible(column) && !repeats_link).then(|| (schema.distance(&it.path), rank))
        });
        let off_chain = merchants.iter().find(|it| !self.fits(it)).map(|it| self.off_chain(it));
        self.roles.merchant = self.first("merchant", &merchants);
        self.roles.has_real_merchant = self.roles.merchant.is_some();
        if self.roles.has_real_merchant {
            return;
        }
        self.roles.remarks.extend(off_chain.map(|reason| format!("{reason}; a [[view]] can join both")));
        let mut others = self.ranked(|it, column| {
            let rank = meaning::division(&column.name).filter(|_| is_possible(column) && !column.may_be_null)?;
            (self.fits(it) && schema.is_within_sale(&it.path)).then_some((it.path.len(), rank))
        });
        others.extend(self.roles.currency.iter().map(|it| it.value.clone()));
        let instead = "no column looks like a merchant, so this is used instead";
        self.roles.merchant =
            self.first("merchant", &others).map(|it| decided(it.value, format!("{instead}: {}", it.reason)));
    }
}
