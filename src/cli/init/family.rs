//! Turns the chosen tables and their roles into proposals, in which each parent passes on the columns that its children need. Pure.
//!
//! Invariant: an inherited column is in every table on its path, with one type. No amount is added up if its currency is out of reach.

use holdfast_model::schema::ColumnType;

use super::names::{plain_name, sql_name, unique};
use super::proposal::{ColumnChoices, Decided, TableProposal, column_names, decided};
use super::roles::{ColumnRoles, SqlParts};
use super::schema::{ReachedColumn, ShopSchema, TableLink};
use super::spare::SpareReason;
use super::survey::{SurveyedColumn, TableSurvey, keep_columns};
use super::{cancelled, meaning};
use crate::ingest_file::listed;

pub struct TableFamily<'a> {
    schema: &'a ShopSchema,
    /// The columns of `--keep`.
    kept: &'a [String],
    /// The sales are first.
    members: Vec<FamilyMember>,
}

struct FamilyMember {
    table: usize,
    /// Of its `[[table]]`.
    name: String,
    parent: Option<TableLink>,
    /// With the inherited columns behind its own.
    survey: TableSurvey,
    roles: ColumnRoles,
    /// The roles, by the names in `survey`.
    choices: ColumnChoices,
    groups: Vec<String>,
    /// Also the columns that nothing needs are taken.
    is_whole: bool,
}

impl FamilyMember {
    fn with_spare_columns(&self) -> TableSurvey {
        let mut survey = self.survey.clone();
        for column in &mut survey.columns {
            column.is_needed |= is_row_type(column) && !self.choices.is_only_looked_up;
            column.is_spare = column.is_spare.or((!self.is_whole).then_some(SpareReason::Unused));
        }
        survey
    }
}

/// The metric is grouped by it.
fn is_row_type(column: &SurveyedColumn) -> bool {
    meaning::is_row_type(&column.name) && column.kind == Ok(ColumnType::Text) && column.is_unwanted.is_none()
}

impl<'a> TableFamily<'a> {
    pub fn new(schema: &'a ShopSchema, kept: &'a [String]) -> Self {
        Self { schema, kept, members: Vec::new() }
    }

    pub fn tables(&self) -> impl Iterator<Item = usize> {
        self.members.iter().map(|member| member.table)
    }

    pub fn has(&self, table: usize) -> bool {
        self.tables().any(|it| it == table)
    }

    /// Is it captured with the key that its children name?
    pub fn has_own_key(&self, table: usize) -> bool {
        self.members
            .iter()
            .any(|it| it.table == table && it.choices.key.as_ref().is_none_or(|key| key == it.survey.key()))
    }

    fn place(&self, table: usize) -> usize {
        self.tables().position(|it| it == table).expect("a table is added with its ancestors")
    }

    fn survey(&mut self, table: usize) -> &mut TableSurvey {
        let at = self.place(table);
        &mut self.members[at].survey
    }

    pub fn chain(&self, table: usize) -> Vec<TableLink> {
        let parent = |table| self.members[self.place(table)].parent;
        std::iter::successors(parent(table), |link| parent(link.parent)).collect()
    }

    /// Adds a table with its ancestors.
    pub fn add(&mut self, table: usize, chain: &[TableLink]) {
        if self.has(table) {
            return;
        }
        let (survey, parent) = (self.schema.tables[table].clone(), chain.first().copied());
        let (roles, choices, groups) = Default::default();
        let name = unique(&plain_name(&survey.name, "orders"), |name| self.members.iter().any(|it| it.name == name));
        self.members.push(FamilyMember { table, name, parent, survey, roles, choices, groups, is_whole: false });
        if let Some(link) = parent {
            [link.column].into_iter().chain(link.scope).for_each(|column| self.need(table, column));
            self.add(link.parent, &chain[1..]);
        }
    }

    pub fn need(&mut self, table: usize, column: usize) {
        self.survey(table).columns[column].is_needed = true;
    }

    pub fn take_whole(&mut self, table: usize) {
        let at = self.place(table);
        self.members[at].is_whole = true;
    }

    /// Passes a column down its path. Returns its name at the end.
    fn inherit(&mut self, reached: &ReachedColumn) -> String {
        let origin = self.survey(reached.table);
        origin.columns[reached.column].is_needed = true;
        let (column, prefix) = (origin.columns[reached.column].clone(), plain_name(&origin.name, "parent"));
        let mut name = column_names(&origin.columns).swap_remove(reached.column);
        for link in reached.path.iter().rev() {
            let columns = &mut self.survey(link.child).columns;
            let known = columns.iter().position(|it| it.inherited_from.as_ref() == Some(&name));
            let at = known.unwrap_or(columns.len());
            if known.is_none() {
                let names = column_names(columns);
                let is_taken = |name: &str| names.iter().any(|it| it == name);
                let own = if is_taken(&name) { unique(&format!("{prefix}_{name}"), is_taken) } else { name.clone() };
                let inherited = SurveyedColumn::new(own, column.kind.clone());
                columns.push(SurveyedColumn {
                    may_be_null: column.may_be_null,
                    is_needed: true,
                    inherited_from: Some(name),
                    ..inherited
                });
            }
            name = column_names(columns).swap_remove(at);
        }
        name
    }

    fn sql(&mut self, parts: &SqlParts) -> String {
        let part = |(text, column): &(String, Option<ReachedColumn>)| match column {
            Some(column) if parts.len() == 1 => self.inherit(column),
            Some(column) => sql_name(&self.inherit(column)),
            None => text.clone(),
        };
        parts.iter().map(part).collect()
    }

    /// `flags`: they hold where a role has no column.
    pub fn assign(&mut self, table: usize, roles: ColumnRoles, flags: ColumnChoices) {
        let schema = self.schema;
        if let Some(Decided { value: time, .. }) = &roles.time {
            let origin = self.survey(time.table);
            origin.columns[time.column].read_as_time();
        }
        let (mut conditions, mut groups) = (Vec::new(), Vec::new());
        for status in &roles.statuses {
            let origin = &schema.tables[status.table];
            let column = schema.column(status);
            let is_group = cancelled::is_sale_status(origin, column);
            if is_group || roles.filter.is_none() {
                let name = self.inherit(status);
                conditions.extend(cancelled::condition(origin, column, &sql_name(&name)));
                groups.extend(is_group.then_some(name));
            }
        }
        let [merchant, time, currency] =
            [&roles.merchant, &roles.time, &roles.currency].map(|role| role.as_ref().map(|it| self.inherit(&it.value)));
        let choices = ColumnChoices {
            merchant: merchant.or(flags.merchant),
            time: time.or(flags.time),
            currency: currency.or(flags.currency),
            amount: roles.amount.as_ref().map(|parts| self.sql(parts)),
            filter: Some(roles.filter.as_ref().map_or_else(|| conditions.join(" and "), |parts| self.sql(parts))),
            ..flags
        };
        let at = self.place(table);
        let member = &mut self.members[at];
        (member.roles, member.choices, member.groups) = (roles, choices, groups);
    }

    pub fn proposals(&mut self) -> Result<Vec<(usize, TableProposal)>, String> {
        keep_columns(&mut self.members.iter_mut().map(|it| &mut it.survey).collect::<Vec<_>>(), self.kept)?;
        let propose = |member: &FamilyMember| match self.proposal(member.table) {
            Ok(proposal) => Ok((member.table, proposal)),
            Err(reason) => Err([&[format!("'{}': {reason}", member.survey.name)], member.roles.remarks.as_slice()]
                .concat()
                .join("\n")),
        };
        self.members.iter().map(propose).collect()
    }

    pub fn proposal(&self, table: usize) -> Result<TableProposal, String> {
        let (schema, member) = (self.schema, &self.members[self.place(table)]);
        let FamilyMember { survey, roles, .. } = member;
        let (mut proposal, names) =
            (TableProposal::new(member.with_spare_columns(), &member.choices)?, column_names(&survey.columns));
        proposal.name.clone_from(&member.name);
        proposal.parent = member.parent.map(|link| {
            let reason =
                if link.reference.is_some() { "as its foreign key says" } else { "guessed from names and types" };
            decided((self.members[self.place(link.parent)].name.clone(), names[link.column].clone()), reason)
        });
        let mut times = self.members.iter().filter_map(|it| it.roles.time.as_ref());
        proposal.is_utc |= times.any(|it| it.value.table == table && meaning::is_utc(&schema.column(&it.value).name));
        proposal.has_real_merchant = self.members[0].roles.has_real_merchant;
        let (mut groups, has_metric) = (member.groups.clone(), proposal.has_metric());
        for (column, name) in survey.columns.iter().zip(&names).filter(|_| has_metric) {
            if is_row_type(column) {
                groups.push(name.clone());
                let remark = format!(
                    "'{}' counts rows of every {name}: {}; --where chooses",
                    survey.name,
                    listed(&column.values)
                );
                proposal.remarks.extend((column.values.len() > 1 && roles.filter.is_none()).then_some(remark));
            }
        }
        groups.retain(|name| !proposal.group_by.contains(name) && Some(name) != proposal.merchant.value.as_ref());
        proposal.group_by.extend(groups);
        if let Some(reason) = roles.unreachable_currency.as_ref().filter(|_| proposal.select.value.len() > 1) {
            proposal.select.value.truncate(1);
            proposal.select.reason =
                format!("no sum, which might mix currencies: {reason}; --currency \"\" says there is one");
        }
        self.require_partition(member, &names, &mut proposal);
        self.explain(member, &mut proposal);
        Ok(proposal)
    }

    /// A single row of nobody would make all answers over all merchants inexact.
    fn require_partition(&self, member: &FamilyMember, names: &[String], proposal: &mut TableProposal) {
        let own = |column| ReachedColumn { path: Vec::new(), table: member.table, column };
        let merchant = member.roles.merchant.as_ref().map(|it| it.value.clone());
        // Without a real merchant, every row is the shop's own.
        let must_count = merchant.is_some() && !proposal.has_real_merchant;
        let Some(column) = merchant.or(member.parent.map(|link| own(link.column))) else { return };
        let is_optional = |link: &TableLink| self.schema.tables[link.child].columns[link.column].may_be_null;
        if !self.schema.column(&column).may_be_null && !column.path.iter().any(is_optional) {
            return;
        }
        let effect = match column.path.is_empty() {
            true if must_count => "are stated as missing in answers",
            true => {
                proposal.rows = Some(format!("{} is not null", sql_name(&names[column.column])));
                "are left out"
            }
            false => "are left out",
        };
        proposal.remarks.push(format!(
            "rows of '{}' without {} {effect}",
            member.survey.name,
            self.schema.label(&column)
        ));
    }

    /// To the proposal, all roles came as flags. This gives the true reasons.
    fn explain(&self, member: &FamilyMember, proposal: &mut TableProposal) {
        let (schema, roles) = (self.schema, &member.roles);
        if member.table != self.members[0].table {
            let sales = &self.members[0].survey.name;
            proposal.merchant.reason = format!("it lacks that of {sales}; merchants see its rows through a [[view]]");
            proposal.time.reason = "it is only looked up".into();
        }
        let reasons = [&mut proposal.merchant.reason, &mut proposal.time.reason, &mut proposal.currencies.reason];
        for (reason, role) in reasons.into_iter().zip([&roles.merchant, &roles.time, &roles.currency]) {
            let Some(role) = role else { continue };
            let parents: Vec<&str> = role.value.path.iter().map(|link| schema.name(link.parent)).collect();
            let origin = if parents.is_empty() { String::new() } else { format!("from {}; ", parents.join(" > ")) };
            *reason = format!("{origin}{}", role.reason);
        }
        if roles.filter.is_none() {
            let described = |it: &ReachedColumn| {
                cancelled::described(&schema.tables[it.table], schema.column(it), &schema.label(it))
            };
            let conditions: Vec<String> = roles.statuses.iter().filter_map(described).collect();
            proposal.filter.reason = match roles.statuses.first() {
                Some(_) if !conditions.is_empty() => {
                    proposal.counted = conditions.join("; ");
                    "guessed, to leave out cancelled orders; --where names another condition, or \"\" for all rows"
                        .into()
                }
                Some(status) => {
                    format!("no value of {} looks cancelled; --where names a condition", schema.label(status))
                }
                None => "no column marks cancelled orders; --where names a condition".into(),
            };
        }
        proposal.remarks.extend(roles.remarks.iter().cloned());
    }
}
