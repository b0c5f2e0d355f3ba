//! Decides which of a database's tables has the sales, and which others are captured with it. Pure.
//!
//! Invariant: a related table has the merchant of the sales or none, so that a token's key means one thing. Of a table that nobody has
//! named, only what the dashboard needs is taken, and the rest is offered.

use holdfast_capture::cascade::foreign_key::ReferentialAction;
use holdfast_model::schema::ColumnType;

use super::family::TableFamily;
use super::meaning;
use super::proposal::{ColumnChoices, TableProposal, decided, means};
use super::roles::{ColumnRoles, RoleSearch};
use super::schema::{ReachedColumn, ShopSchema, TableLink};
use super::text::shell_word;
use crate::ingest_file::listed;

/// So many tables are tried as the sales.
const MOST_TRIED: usize = 20;
const MOST_ALTERNATIVES: usize = 3;

pub struct ShopProposal {
    /// Each with its place in the schema. The sales are first.
    pub tables: Vec<(usize, TableProposal)>,
    pub remarks: Vec<String>,
}

struct ShopPlanner<'a> {
    schema: &'a ShopSchema,
    named: &'a [usize],
    choices: &'a ColumnChoices,
    sales: usize,
    merchant: Option<ReachedColumn>,
    time: Option<ReachedColumn>,
    family: TableFamily<'a>,
    remarks: Vec<String>,
}

impl ShopProposal {
    /// `named`: the tables of `--table`.
    pub fn new(schema: &ShopSchema, named: &[usize], choices: &ColumnChoices) -> Result<Self, String> {
        let (sales, remarks) = find_sales(schema, named, choices);
        let others = |taken: &[usize]| {
            let others: Vec<&str> =
                by_likeness(schema).into_iter().filter(|it| !taken.contains(it)).map(|it| schema.name(it)).collect();
            let text =
                format!("'{}' looks most like sales; --table takes others: {}", schema.name(sales), listed(&others));
            (named.is_empty() && !others.is_empty()).then_some(text)
        };
        let family = TableFamily::new(schema, &choices.keep);
        let mut planner = ShopPlanner { schema, named, choices, sales, merchant: None, time: None, family, remarks };
        match planner.add_all().and_then(|()| planner.family.proposals()) {
            Ok(tables) => {
                let taken: Vec<usize> = tables.iter().map(|(table, _)| *table).collect();
                let offer = if named.is_empty() { planner.offer() } else { Vec::new() };
                Ok(Self { tables, remarks: others(&taken).into_iter().chain(planner.remarks).chain(offer).collect() })
            }
            Err(reason) => {
                Err([reason].into_iter().chain(others(&[sales])).chain(planner.remarks).collect::<Vec<_>>().join("\n"))
            }
        }
    }
}

fn has_money(schema: &ShopSchema, table: usize) -> bool {
    schema.tables[table].columns.iter().any(|column| column.is_number() && meaning::is_money(&column.name))
}

/// How unlike sales a table looks. Items and payments rank with their order.
fn unlikeness(schema: &ShopSchema, table: usize) -> (bool, bool, Option<usize>) {
    let own = meaning::sales_table(schema.name(table));
    let is_sold = own.is_some() || schema.has_lines(table) && !meaning::is_unsold_table(schema.name(table));
    let paths = if is_sold { schema.paths(table) } else { Vec::new() };
    let orders = paths.iter().filter(|path| schema.is_within_sale(path)).filter_map(|path| path.last());
    let rank = orders.filter_map(|link| meaning::sales_table(schema.name(link.parent))).chain(own).min();
    (rank.is_none(), !has_money(schema, table), rank)
}

/// Those that may have the sales.
pub fn likely_tables(schema: &ShopSchema) -> Vec<usize> {
    by_likeness(schema).into_iter().take(MOST_TRIED).collect()
}

fn by_likeness(schema: &ShopSchema) -> Vec<usize> {
    let mut tables: Vec<usize> = (0..schema.tables.len()).collect();
    tables.sort_by_cached_key(|&table| {
        let (rank, own) = (unlikeness(schema, table), meaning::sales_table(schema.name(table)));
        let has_merchant = schema.tables[table].columns.iter().any(|it| meaning::merchant(&it.name).is_some());
        // The order, its items, its payments.
        (rank, own != rank.2, own, !has_merchant)
    });
    tables
}

/// The table with the sales, and remarks on what others would give.
pub fn find_sales(schema: &ShopSchema, named: &[usize], choices: &ColumnChoices) -> (usize, Vec<String>) {
    let tables = if named.is_empty() { by_likeness(schema) } else { named.to_vec() };
    // In a shop that has sold nothing yet, an empty table is no evidence.
    let has_sales = tables
        .iter()
        .take(MOST_TRIED)
        .any(|table| !schema.tables[*table].is_empty && unlikeness(schema, *table) < (false, true, None));
    let try_table = |table: usize| {
        let roles = RoleSearch::new(schema, table, None).choose(choices).ok().filter(|roles| roles.has_all(choices));
        let lacks_merchant = !roles.as_ref().is_some_and(|roles| roles.has_real_merchant);
        let merchant = roles.as_ref().and_then(|roles| roles.merchant.as_ref());
        let lacks_seller = !merchant.is_some_and(|it| meaning::is_seller(&schema.column(&it.value).name));
        let remarks = roles.as_ref().map(|roles| roles.remarks.clone()).unwrap_or_default();
        let proposal = roles.and_then(|roles| {
            let mut family = TableFamily::new(schema, &[]);
            family.add(table, &roles.chain);
            family.assign(table, roles, choices.clone());
            family.proposal(table).ok()
        });
        let likeness = named.is_empty().then(|| unlikeness(schema, table));
        // An amount by a flag may have any name.
        let likeness =
            likeness.map(|(is_other, lacks_money, rank)| (is_other, lacks_money && choices.amount.is_none(), rank));
        let lacks_sum = proposal.as_ref().is_none_or(|it| it.select.value.len() < 2);
        let is_empty = schema.tables[table].is_empty && has_sales;
        ((is_empty, likeness, proposal.is_none(), lacks_sum, lacks_merchant, lacks_seller), table, proposal, remarks)
    };
    let mut tried: Vec<_> = tables.into_iter().take(MOST_TRIED).map(try_table).collect();
    tried.sort_by_key(|(rank, ..)| *rank);
    let ((.., lacks_merchant, _), sales, ..) = tried[0];
    let mut remarks = Vec::new();
    let alternatives =
        tried.into_iter().skip(1).filter(|((_, likeness, ..), ..)| matches!(likeness, Some((false, false, _))));
    for (_, table, proposal, hindrances) in alternatives.take(MOST_ALTERNATIVES) {
        let flag = format!("--table {}", shell_word(schema.name(table)));
        remarks.extend(proposal.and_then(|it| match it.select.value.get(1) {
            Some(sum) => Some(format!("{flag} would give {sum} by {} and {}", it.merchant.value?, it.time.value?)),
            None => Some(format!("{flag}: {}", it.select.reason)),
        }));
        remarks.extend(hindrances.into_iter().filter(|_| lacks_merchant));
    }
    (sales, remarks)
}

impl ShopPlanner<'_> {
    fn add_all(&mut self) -> Result<(), String> {
        let schema = self.schema;
        let roles = RoleSearch::new(schema, self.sales, None).choose(self.choices)?;
        let chain = roles.chain.clone();
        self.merchant = roles.merchant.as_ref().map(|it| it.value.clone());
        self.time = roles.time.as_ref().map(|it| it.value.clone());
        self.family.add(self.sales, &chain);
        self.family.assign(self.sales, roles, self.choices.clone());
        let mut child_has_merchant = true;
        for (at, link) in chain.iter().enumerate() {
            let (table, above) = (link.parent, &chain[at + 1..]);
            let passes_merchant = self.merchant.as_ref().is_some_and(|it| it.path.len() > at);
            let merchant =
                if passes_merchant { self.inherited_merchant(table, above) } else { self.own_merchant(table, false) };
            // A merchant's values must not pass into rows of nobody.
            let merchant = merchant.filter(|_| child_has_merchant);
            child_has_merchant = merchant.is_some();
            let is_order = schema.is_within_sale(&chain[..=at]);
            if self.named.contains(&table) || is_order && !self.named.is_empty() {
                self.family.take_whole(table);
                self.assign(table, above, merchant)?;
            } else {
                // A table cannot get a time later.
                let time = self.time.clone().filter(|it| is_order && it.table == table);
                self.look_up(table, merchant, time.map(|it| ReachedColumn { path: Vec::new(), ..it }));
            }
        }
        for &table in self.named {
            self.add_other(table).map_err(|reason| format!("'{}': {reason}", schema.name(table)))?;
            self.family.take_whole(table);
        }
        for table in self.kept_tables() {
            let name = schema.name(table);
            self.add_other(table).map_err(|reason| format!("--keep: '{name}': {reason}; --table names it"))?;
        }
        self.add_names();
        Ok(())
    }

    /// Those that `--keep` names, and the related ones with a column that it names and no other table has.
    fn kept_tables(&self) -> Vec<usize> {
        let tables = &self.schema.tables;
        let around = self.around();
        let is_kept = |table: &usize| {
            self.choices.keep.iter().any(|flag| {
                let is_found = self.family.tables().any(|it| tables[it].has_column(flag));
                let is_related = around.contains(table) && !self.is_about_people(*table);
                !is_found && (tables[*table].own_part(flag).is_some() || is_related && tables[*table].has_column(flag))
            })
        };
        around.iter().copied().chain(0..tables.len()).filter(is_kept).collect()
    }

    fn is_about_people(&self, table: usize) -> bool {
        meaning::people_table(self.schema.name(table)).is_some()
    }

    /// The column with the merchants' names, in the table that their id leads to.
    fn names(&self) -> Option<ReachedColumn> {
        let schema = self.schema;
        let merchant = self.merchant.as_ref()?;
        let table = schema.links[merchant.table].iter().find(|link| link.column == merchant.column)?.parent;
        let survey = &schema.tables[table];
        let [key] = survey.key() else { return None };
        let texts = survey.columns.iter().filter(|it| it.kind == Ok(ColumnType::Text) && it.is_unwanted.is_none());
        let name =
            meaning::merchant_name(&schema.column(merchant).name, &survey.name, key, texts.map(|it| it.name.as_str()))?;
        Some(ReachedColumn { path: Vec::new(), table, column: survey.columns.iter().position(|it| it.name == name)? })
    }

    fn add_names(&mut self) {
        let Some(names) = self.names().filter(|it| self.time.is_some() && !self.is_about_people(it.table)) else {
            return;
        };
        if self.named.is_empty()
            && let Err(reason) = self.add_other(names.table)
        {
            self.remarks.push(format!(
                "merchants have no names, since '{}' is left out: {reason}",
                self.schema.name(names.table)
            ));
        }
        if self.family.has(names.table) {
            self.family.need(names.table, names.column);
        }
    }

    /// What else could be taken, and how.
    fn offer(&self) -> Vec<String> {
        let related = self.around().into_iter().filter(|it| !self.family.has(*it) && !self.is_about_people(*it));
        let related: Vec<&str> = related.map(|it| self.schema.name(it)).collect();
        let names = self.names().map(|it| it.table).filter(|it| self.family.has(*it));
        let taken = [self.sales].into_iter().chain(names).map(|it| self.schema.name(it));
        let flags: Vec<String> =
            taken.chain(related.first().copied()).map(|it| format!("--table {}", shell_word(it))).collect();
        let how = format!(
            "only what the dashboard needs is taken. --keep TABLE.COLUMN adds a column, and --table takes whole tables: {}",
            flags.join(" ")
        );
        let left_out = (!related.is_empty()).then(|| format!("related tables are left out: {}", listed(&related)));
        [how].into_iter().chain(left_out).collect()
    }

    /// By foreign keys: the children of the sales and of their order, then what all but the order refer to.
    fn around(&self) -> Vec<usize> {
        let (schema, chain) = (self.schema, self.family.chain(self.sales));
        let order = chain.first().filter(|link| schema.is_within_sale(&[**link])).map(|link| link.parent);
        let is_child = |table: &usize| order.iter().chain([&self.sales]).any(|parent| schema.refers(*table, *parent));
        let all = (0..schema.tables.len()).filter(|table| !schema.name(*table).contains(['`', '%']));
        let (children, mut others): (Vec<usize>, Vec<usize>) = all.partition(is_child);
        others.retain(|table| children.iter().chain([&self.sales]).any(|child| schema.refers(*child, *table)));
        [children, others].concat()
    }

    fn own_merchant(&self, table: usize, may_be_null: bool) -> Option<ReachedColumn> {
        let merchant = self.schema.column(self.merchant.as_ref()?);
        let column = self.schema.tables[table].columns.iter().position(|it| {
            meaning::squashed(&it.name) == meaning::squashed(&merchant.name)
                && it.is_int_or_text()
                && (may_be_null || !it.may_be_null)
        })?;
        // Each table has an `id` and a `name` of its own.
        let is_generic = meaning::place("id uuid code name", &meaning::squashed(&merchant.name)).is_some();
        (!is_generic).then_some(ReachedColumn { path: Vec::new(), table, column })
    }

    fn inherited_merchant(&self, table: usize, chain: &[TableLink]) -> Option<ReachedColumn> {
        let merchant = self.merchant.clone()?;
        let steps =
            [table].into_iter().chain(chain.iter().map(|link| link.parent)).position(|it| it == merchant.table)?;
        Some(ReachedColumn { path: chain[..steps].to_vec(), ..merchant })
    }

    /// The link to a table that is captured already, preferably to its order.
    fn parent(&self, table: usize, has_merchant: bool) -> Option<TableLink> {
        let (schema, columns) = (self.schema, &self.schema.tables[table].columns);
        let reference = |link: &TableLink| link.reference.map(|at| &schema.references[at]);
        let fits = |link: &&TableLink| {
            self.family.has_own_key(link.parent)
                && reference(link).is_none_or(|key| key.on_delete != ReferentialAction::Set)
                && link.scope.is_none_or(|at| self.own_merchant(table, true).is_some_and(|it| it.column == at))
                && (has_merchant || !columns[link.column].may_be_null)
        };
        let rank =
            |link: &&TableLink| (!schema.is_within_sale(&[**link]), !reference(link).is_some_and(|key| key.acts));
        let is_useful = |link: &&TableLink| rank(link) != (true, true) || !has_merchant && link.reference.is_some();
        schema.links[table].iter().filter(fits).filter(is_useful).min_by_key(rank).copied()
    }

    fn add_other(&mut self, table: usize) -> Result<(), String> {
        let (schema, is_named) = (self.schema, self.named.contains(&table));
        if self.family.has(table) || is_named && self.add_other_sales(table) {
            return Ok(());
        }
        if !is_named && self.is_about_people(table) {
            return Err("it holds personal data".into());
        }
        let is_lookup = self.family.tables().any(|other| schema.refers(other, table))
            || !is_named && self.names().is_some_and(|it| it.table == table);
        let own = self.own_merchant(table, !is_lookup);
        let parent = self.parent(table, own.is_some());
        let followed = parent.and_then(|link| link.reference);
        let mut keys =
            schema.references.iter().enumerate().filter(|(at, key)| key.child == table && Some(*at) != followed);
        if let Some((_, key)) = keys.find(|(_, key)| !is_named && key.on_delete != ReferentialAction::Restrict) {
            return Err(format!("its foreign key {} has it read again after each delete of a parent", key.name));
        }
        let survey = &schema.tables[table];
        let has_key = survey.columns.iter().any(|it| it.is_int_or_text() && survey.key().contains(&it.name));
        if !has_key && parent.is_none() && own.is_none() {
            return Err("it has no merchant, no parent, and no primary key with a whole number or a text".into());
        }
        let chain: Vec<TableLink> =
            parent.into_iter().chain(parent.iter().flat_map(|it| self.family.chain(it.parent))).collect();
        let merchant = own.or_else(|| self.inherited_merchant(table, &chain).filter(|_| is_named));
        self.family.add(table, &chain);
        if is_named || !is_lookup {
            return self.assign(table, &chain, merchant);
        }
        self.look_up(table, merchant, None);
        Ok(())
    }

    /// A table that has nothing to do with the others gets the flags and guesses of sales, if they fit.
    fn add_other_sales(&mut self, table: usize) -> bool {
        let schema = self.schema;
        let is_tied = self.family.tables().any(|other| schema.refers(table, other) || schema.refers(other, table));
        let Ok(roles) = RoleSearch::new(schema, table, Some(Vec::new())).choose(self.choices) else { return false };
        let fits = !is_tied
            && self.parent(table, true).is_none()
            && (roles.has_real_merchant || has_money(schema, table))
            && TableProposal::new(schema.tables[table].clone(), self.choices).is_ok();
        if fits {
            self.family.add(table, &[]);
            self.family.assign(table, roles, self.choices.clone());
        }
        fits
    }

    /// For a table that only gives columns to others.
    fn look_up(&mut self, table: usize, merchant: Option<ReachedColumn>, time: Option<ReachedColumn>) {
        let as_in_sales = |column| decided(column, format!("as in {}", self.schema.name(self.sales)));
        let roles =
            ColumnRoles { merchant: merchant.map(as_in_sales), time: time.map(as_in_sales), ..Default::default() };
        let none = || Some(String::new());
        let choices = ColumnChoices { merchant: none(), time: none(), is_only_looked_up: true, ..Default::default() };
        self.family.assign(table, roles, choices);
    }

    /// For a table beside the sales. The flags hold where they fit; otherwise they were meant for the sales.
    fn assign(&mut self, table: usize, chain: &[TableLink], merchant: Option<ReachedColumn>) -> Result<(), String> {
        let (schema, flags) = (self.schema, self.choices);
        // Without a merchant it has no metric to inherit for.
        let search =
            || RoleSearch::new(schema, table, Some(if merchant.is_some() { chain.to_vec() } else { Vec::new() }));
        let probe = search();
        let fitting = |flag: &Option<String>, may_inherit: bool| {
            let fits = |it: &ReachedColumn| it.path.is_empty() || may_inherit && probe.fits(it);
            flag.clone().filter(|name| name.is_empty() || probe.find(name).is_some_and(fits))
        };
        let is_number =
            |name: &String| schema.tables[table].columns.iter().any(|it| it.is_number() && means(Some(name), &it.name));
        let mut choices = ColumnChoices {
            merchant: Some(merchant.as_ref().map(|it| schema.label(it)).unwrap_or_default()),
            time: fitting(&flags.time, schema.has_lines(table)),
            amount: flags.amount.clone().filter(is_number),
            currency: fitting(&flags.currency, true),
            filter: flags.filter.clone().filter(String::is_empty),
            ..ColumnChoices::default()
        };
        let roles = search().choose(&choices)?;
        choices.time.get_or_insert_default();
        let merchant = merchant.map(|it| decided(it, format!("as in {}", schema.name(self.sales))));
        self.family.assign(table, ColumnRoles { merchant, ..roles }, choices);
        Ok(())
    }
}
