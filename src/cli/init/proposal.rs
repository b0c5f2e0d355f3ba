//! Proposes a table and its first metric from a survey. Pure.
//!
//! Invariant: a flag beats a guess, and each guess is marked as one. A file's key is proposed only if no row that was seen repeats it: a
//! wrong key would let rows replace each other. The metric keeps currencies apart.

use clap::Args;
use holdfast_model::column_name::words;
use holdfast_model::schema::ColumnType;
use sqlparser::dialect::GenericDialect;
use sqlparser::tokenizer::{Token, Tokenizer};

use super::meaning;
use super::names::{plain_name, sql_name, unique};
use super::spare::SpareReason;
use super::survey::{DiscountForm, SurveyedColumn, TableSurvey, UnwantedReason};
use crate::ingest_file::listed;

const MOST_OTHERS: usize = 5;

/// What the user decides.
#[derive(Debug, Clone, Default, Args)]
pub struct ColumnChoices {
    /// The column that says whose row it is: metrics are kept for each of its values. "" for none [default: guessed].
    #[arg(long, value_name = "COLUMN")]
    pub merchant: Option<String>,
    /// The column that decides the hour and day in which a row counts, or "" for none [default: guessed].
    #[arg(long, value_name = "COLUMN")]
    pub time: Option<String>,
    /// The columns that tell a merchant's rows apart, or "" for none [default: the primary key; in a file, an id that never repeats].
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub key: Option<Vec<String>>,
    /// What the first metric adds up: a column, or an expression such as "quantity * price" [default: guessed].
    #[arg(long, value_name = "COLUMN")]
    pub amount: Option<String>,
    /// The column with the amount's currency, or "" if there is only one [default: guessed].
    #[arg(long, value_name = "COLUMN")]
    pub currency: Option<String>,
    /// Which rows the first metric counts, such as "status = 'paid'", or "" for all [default: in a database, all but cancelled orders].
    #[arg(long = "where", value_name = "CONDITION")]
    pub filter: Option<String>,
    /// Columns to take that would be left out, such as those that the dashboard does not need. TABLE.COLUMN also adds its table.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',')]
    pub keep: Vec<String>,
    /// Not a flag: the table only gives columns to others, and gets no metric.
    #[arg(skip)]
    pub is_only_looked_up: bool,
}

/// Does a flag's value mean this column?
pub fn means(flag: Option<&str>, column: &str) -> bool {
    flag.is_some_and(|flag| {
        flag.trim().to_lowercase() == column.trim().to_lowercase() || flag == plain_name(column, "column")
    })
}

/// A value, and how it came about.
pub struct Decided<T> {
    pub value: T,
    pub reason: String,
}

pub struct ProposedColumn {
    pub name: String,
    /// Its name in the source, or in the parent.
    pub from: String,
    pub is_inherited: bool,
    /// A role, a child or a flag uses it.
    pub is_needed: bool,
    pub kind: ColumnType,
}

pub struct TableProposal {
    pub name: String,
    pub columns: Vec<ProposedColumn>,
    /// Left out only because nothing needs them.
    pub unused: Vec<ProposedColumn>,
    /// Other columns of the source, each with the reason.
    pub left_out: Vec<(String, String)>,
    /// Some of those could be read, and `--keep` takes them.
    pub withholds_columns: bool,
    is_only_looked_up: bool,
    pub key: Decided<Vec<String>>,
    pub merchant: Decided<Option<String>>,
    pub time: Decided<Option<String>>,
    /// The parent's table, and the column that names its row.
    pub parent: Option<Decided<(String, String)>>,
    /// The table's `where`.
    pub rows: Option<String>,
    /// The name of its time says so.
    pub is_utc: bool,
    /// If not, the shop's revenue is the sum over all of them.
    pub has_real_merchant: bool,
    /// The metric's `where`, and the same for a reader.
    pub filter: Decided<Option<String>>,
    pub counted: String,
    /// Groups across which the sum must not be added up.
    pub currencies: Decided<Vec<String>>,
    pub select: Decided<Vec<String>>,
    /// The source's columns whose product is summed, unless a flag gives an expression.
    pub factors: Vec<String>,
    /// Its column with the fraction that is taken off.
    pub discount: Option<String>,
    pub group_by: Vec<String>,
    pub has_hours: bool,
    pub remarks: Vec<String>,
}

/// What the metric adds up.
struct SummedAmount {
    argument: String,
    alias: String,
    /// None for a flag's expression.
    columns: Vec<usize>,
    discount: Option<usize>,
}

/// A survey whose columns have got their names.
struct Proposer<'a> {
    survey: TableSurvey,
    names: Vec<String>,
    choices: &'a ColumnChoices,
}

pub fn guessed(flag: &str, others: &[impl AsRef<str>]) -> String {
    let shown = &others[..others.len().min(MOST_OTHERS)];
    let others = if shown.is_empty() { String::new() } else { format!(", such as {}", listed(shown)) };
    format!("guessed; --{flag} names another{others}")
}

pub fn decided<T>(value: T, reason: impl Into<String>) -> Decided<T> {
    Decided { value, reason: reason.into() }
}

/// An empty flag says that the table has no such column.
fn unless_empty(
    flag: &str,
    value: Option<&str>,
    find: impl FnOnce() -> Result<Decided<usize>, String>,
) -> Result<Decided<Option<usize>>, String> {
    match value {
        Some("") => Ok(decided(None, format!("as --{flag} says"))),
        _ => find().map(|found| decided(Some(found.value), found.reason)),
    }
}

impl TableProposal {
    /// Without a merchant it would have a row for each key.
    pub fn has_metric(&self) -> bool {
        self.merchant.value.is_some() && self.time.value.is_some() && !self.is_only_looked_up
    }

    pub fn new(survey: TableSurvey, choices: &ColumnChoices) -> Result<Self, String> {
        let name = plain_name(&survey.name, "orders");
        let mut proposer = Proposer { names: column_names(&survey.columns), survey, choices };
        let time = unless_empty("time", choices.time.as_deref(), || proposer.time())?;
        let merchant = unless_empty("merchant", choices.merchant.as_deref(), || proposer.merchant())?;
        let key = proposer.key(merchant.value)?;
        let Decided { value: sum, reason } = proposer.sum()?;
        let currencies = proposer.currencies(sum.as_ref().map_or("", |sum| &sum.argument))?;
        let groups = proposer.groups(merchant.value, &currencies.value);
        let mut needed =
            [key.value.as_slice(), merchant.value.as_slice(), time.value.as_slice(), &proposer.in_flags()].concat();
        if !choices.is_only_looked_up {
            needed.extend(groups.iter().chain(sum.iter().flat_map(|sum| sum.columns.iter().chain(&sum.discount))));
        }
        let filter = choices.filter.clone().filter(|text| !text.trim().is_empty());
        let group_names = |name: &str| groups.iter().chain(&merchant.value).any(|at| proposer.names[*at] == name);
        let in_source = |at: &usize| proposer.survey.columns[*at].name.clone();
        let factors = sum.iter().flat_map(|sum| &sum.columns).map(in_source).collect();
        let discount = sum.as_ref().and_then(|sum| sum.discount.as_ref()).map(in_source);
        let mut select = vec![format!("count(*) as {}", unique("row_count", group_names))];
        select
            .extend(sum.map(|sum| format!("sum({}) as {}", sum.argument, sql_name(&unique(&sum.alias, group_names)))));
        let Proposer { survey, names, .. } = proposer;
        let named = |columns: &[usize]| columns.iter().map(|at| names[*at].clone()).collect::<Vec<_>>();
        let mut proposal = Self {
            name,
            rows: None,
            is_utc: time.value.is_some_and(|at| meaning::is_utc(&survey.columns[at].name)),
            has_real_merchant: true,
            counted: filter.clone().unwrap_or("all rows".into()),
            filter: decided(
                filter,
                if choices.filter.is_some() { "as --where says" } else { "--where names a condition" },
            ),
            currencies: decided(named(&currencies.value), currencies.reason),
            columns: Vec::new(),
            unused: Vec::new(),
            left_out: Vec::new(),
            withholds_columns: false,
            is_only_looked_up: choices.is_only_looked_up,
            has_hours: time.value.is_some_and(|at| survey.columns[at].kind == Ok(ColumnType::Timestamp)),
            parent: None,
            key: decided(named(&key.value), key.reason),
            merchant: decided(merchant.value.map(|at| names[at].clone()), merchant.reason),
            time: decided(time.value.map(|at| names[at].clone()), time.reason),
            select: decided(select, reason),
            factors,
            discount,
            group_by: named(&groups),
            remarks: survey.remarks,
        };
        for (at, (column, name)) in survey.columns.into_iter().zip(names).enumerate() {
            proposal.add(SurveyedColumn { is_needed: column.is_needed || needed.contains(&at), ..column }, name);
        }
        Ok(proposal)
    }

    /// Takes the column, or says why not.
    fn add(&mut self, column: SurveyedColumn, name: String) {
        let SurveyedColumn { name: own, is_needed, is_unwanted, is_spare, .. } = column;
        let kind = match column.kind {
            Ok(kind) => kind,
            Err(reason) => return self.left_out.push((own, reason)),
        };
        let is_inherited = column.inherited_from.is_some();
        let from = column.inherited_from.unwrap_or(own.clone());
        let proposed = ProposedColumn { name, from, is_inherited, is_needed, kind };
        match is_unwanted.map(UnwantedReason::text).or(is_spare.map(SpareReason::text)).filter(|_| !is_needed) {
            Some(_) if is_unwanted.is_none() && is_spare == Some(SpareReason::Unused) => self.unused.push(proposed),
            Some(reason) => {
                self.left_out.push((own, reason.into()));
                self.withholds_columns = true;
            }
            None => {
                self.remarks.extend(column.remark.map(|remark| format!("'{own}' {remark}")));
                if let Some(reason) = is_unwanted.filter(|reason| reason.is_sensitive()) {
                    self.remarks.push(format!("'{own}' is needed, although {}", reason.text()));
                }
                self.columns.push(proposed);
            }
        }
    }
}

/// Plain names keep theirs, so that none of the others takes it.
pub fn column_names(columns: &[SurveyedColumn]) -> Vec<String> {
    let mut names: Vec<String> = Vec::new();
    for (at, column) in columns.iter().enumerate() {
        let is_others = |name: &str| name != column.name && columns.iter().any(|other| other.name == name);
        let fallback =
            if column.name.starts_with(|c: char| c.is_ascii_digit()) { "column" } else { &fallback(column, at) };
        names.push(unique(&plain_name(&column.name, fallback), |name| {
            is_others(name) || names.iter().any(|it| it == name)
        }));
    }
    names
}

/// For a name in another script.
fn fallback(column: &SurveyedColumn, at: usize) -> String {
    let name = &column.name;
    let meanings = [
        ("merchant", meaning::merchant(name).is_some()),
        ("id", meaning::row_id(name, "").is_some()),
        ("amount", meaning::amount(name).is_some()),
        ("status", meaning::status(name).is_some()),
        ("time", column.is_time()),
    ];
    meanings.into_iter().find(|(_, is_it)| *is_it).map_or_else(|| format!("column_{}", at + 1), |(name, _)| name.into())
}

impl Proposer<'_> {
    /// The column that a flag names.
    fn named(&self, flag: &str, name: &str) -> Result<usize, String> {
        let columns = &self.survey.columns;
        let exact = (0..columns.len()).find(|at| columns[*at].name == name || self.names[*at] == name);
        let found = exact.or_else(|| columns.iter().position(|column| means(Some(name), &column.name)));
        let at = found
            .ok_or_else(|| format!("--{flag}: there is no column '{name}'; there are {}", self.listed(|_| true)))?;
        match &columns[at].kind {
            Ok(_) => Ok(at),
            Err(reason) => Err(format!("--{flag}: '{name}' cannot be read: {reason}")),
        }
    }

    /// The columns that the SQL of `--amount` and `--where` names. Invalid SQL is refused with the configuration.
    fn in_flags(&self) -> Vec<usize> {
        let flags = self.choices.amount.iter().chain(&self.choices.filter);
        let tokens = flags.flat_map(|sql| Tokenizer::new(&GenericDialect, sql).tokenize().unwrap_or_default());
        let column = |token| match token {
            Token::Word(word) => self.names.iter().position(|name| name.eq_ignore_ascii_case(&word.value)),
            _ => None,
        };
        tokens.filter_map(column).collect()
    }

    fn listed(&self, is_wanted: impl Fn(&SurveyedColumn) -> bool) -> String {
        let names: Vec<&str> =
            self.survey.columns.iter().filter(|it| is_wanted(it)).map(|it| it.name.as_str()).collect();
        if names.is_empty() { "none".into() } else { listed(&names) }
    }

    /// The columns that have a rank, the likeliest first.
    fn ranked<R: Ord>(&self, rank: impl Fn(&SurveyedColumn) -> Option<R>) -> Vec<usize> {
        let usable = self.survey.columns.iter().enumerate().filter(|(_, column)| column.is_unwanted.is_none());
        let mut ranked: Vec<(R, usize)> = usable.filter_map(|(at, column)| Some((rank(column)?, at))).collect();
        ranked.sort();
        ranked.into_iter().map(|(_, at)| at).collect()
    }

    fn guessed(&self, flag: &str, others: &[usize]) -> String {
        guessed(flag, &others.iter().map(|at| &self.names[*at]).collect::<Vec<_>>())
    }

    fn time(&mut self) -> Result<Decided<usize>, String> {
        let ranked = self.ranked(|column| {
            let rank = meaning::time(&column.name);
            column.looks_like_time().then_some((rank == meaning::LATER_TIME, column.may_be_null, rank))
        });
        let time = match (&self.choices.time, ranked.as_slice()) {
            (Some(name), _) => decided(self.named("time", name)?, "as --time says"),
            (None, [first, others @ ..]) => decided(*first, self.guessed("time", others)),
            (None, []) => {
                return Err(format!(
                    "no column has dates or times, and each row counts in an hour or a day. If one has them as numbers, name it by \
                     --time COLUMN; --time \"\" makes a table without metrics. The columns are {}{}",
                    self.listed(|_| true),
                    self.survey
                        .columns
                        .iter()
                        .filter(|column| meaning::is_time(&column.name))
                        .filter_map(|column| { Some(format!("\n'{}' {}", column.name, column.remark.as_ref()?)) })
                        .collect::<String>()
                ));
            }
        };
        let times = self.listed(SurveyedColumn::is_time);
        let column = &mut self.survey.columns[time.value];
        if !column.is_time() && !column.may_be_time {
            let why = column.remark.as_ref().map(|remark| format!(" (it {remark})")).unwrap_or_default();
            return Err(format!("--time: '{}' has no dates or times{why}; these have: {times}", column.name));
        }
        column.read_as_time();
        if column.may_be_null {
            self.survey.remarks.push(format!("rows without '{}' are in no metric", column.name));
        }
        Ok(time)
    }

    fn merchant(&mut self) -> Result<Decided<usize>, String> {
        let merchants = self.ranked(|column| meaning::merchant(&column.name).filter(|_| column.is_int_or_text()));
        let divisions = self.ranked(|column| {
            meaning::division(&column.name).filter(|_| column.is_int_or_text() && !column.may_be_null)
        });
        let mut possible = self.listed(|column| column.is_int_or_text() && !column.may_be_null);
        let is_sometimes_empty = |column: &SurveyedColumn| column.is_int_or_text() && column.may_be_null;
        if self.survey.columns.iter().any(is_sometimes_empty) {
            possible.push_str(&format!("; and, though rows may lack them, {}", self.listed(is_sometimes_empty)));
        }
        let merchant = match (&self.choices.merchant, merchants.as_slice(), divisions.as_slice()) {
            (Some(name), ..) => decided(self.named("merchant", name)?, "as --merchant says"),
            (None, [first, others @ ..], _) => decided(*first, self.guessed("merchant", others)),
            (None, [], [first, others @ ..]) => decided(
                *first,
                format!(
                    "no column looks like a merchant, so this is used instead: {}",
                    self.guessed("merchant", others)
                ),
            ),
            (None, [], []) => {
                return Err(format!(
                    "no column looks like a merchant. Name one by --merchant COLUMN: metrics are kept for each of its values, and \
                     queries can add them up. With a single shop, take one with few values that a row keeps. For rows of no merchant, \
                     such as products: --merchant \"\". Possible: {possible}"
                ));
            }
        };
        let column = &self.survey.columns[merchant.value];
        if !column.is_int_or_text() {
            return Err(format!(
                "--merchant: '{}' has neither whole numbers nor texts. Possible: {possible}",
                column.name
            ));
        }
        if column.may_be_null && self.survey.declared_key.is_none() {
            let remark =
                format!("rows without '{}' are refused; ingest's --skip-bad FILE loads the others", column.name);
            self.survey.remarks.push(remark);
        }
        Ok(merchant)
    }

    fn key(&mut self, merchant: Option<usize>) -> Result<Decided<Vec<usize>>, String> {
        let repeats = |key: &[usize]| self.survey.repeats(&[key, merchant.as_slice()].concat());
        if let Some(names) = &self.choices.key {
            let key = names.iter().filter(|name| !name.is_empty()).map(|name| self.named("key", name));
            let key = key.collect::<Result<Vec<_>, _>>()?;
            if !key.is_empty() && repeats(&key) {
                self.survey
                    .remarks
                    .push("rows of the file have the same key: of these, only the last would count".into());
            }
            return Ok(decided(key, "as --key says"));
        }
        if let Some(declared) = &self.survey.declared_key {
            // Changes in the log have their whole old rows, so they count rightly without a key.
            return Ok(match declared.iter().map(|name| self.named("key", name)).collect::<Result<Vec<_>, _>>() {
                Ok(key) if key.is_empty() => decided(key, "the table has none, and capture needs none"),
                Ok(key) => decided(key, "the table's own"),
                Err(_) => decided(Vec::new(), "a column of the table's own cannot be read, and capture needs none"),
            });
        }
        let ids =
            self.ranked(|column| meaning::row_id(&column.name, &self.survey.name).filter(|_| column.is_int_or_text()));
        let is_whole = |at: &&usize| Some(**at) != merchant && !self.survey.columns[**at].may_be_null;
        Ok(match (ids.iter().filter(is_whole).find(|at| !repeats(&[**at])), ids.first()) {
            (Some(id), _) => decided(
                vec![*id],
                "guessed, since no row repeats it; a later row with the same key is an upsert. --key names another",
            ),
            (None, id) => {
                let why = id.map_or("no column looks like an id".into(), |id| {
                    format!("'{}' repeats or is empty", self.names[*id])
                });
                decided(
                    Vec::new(),
                    format!("{why}, so every row counts, also one that two files have. --key names a key"),
                )
            }
        })
    }

    /// With that of the amount itself, if it has one: `base_currency` for `base_total`.
    fn currencies(&self, amount: &str) -> Result<Decided<Vec<usize>>, String> {
        let ranked = self.ranked(|column| meaning::currency(&column.name).filter(|_| column.is_int_or_text()));
        let mut found = match (self.choices.currency.as_deref(), ranked.as_slice()) {
            (Some(""), _) => return Ok(decided(Vec::new(), "as --currency says")),
            (Some(name), _) => decided(vec![self.named("currency", name)?], "as --currency says"),
            (None, [first, others @ ..]) => decided(vec![*first], self.guessed("currency", others)),
            (None, []) => decided(Vec::new(), "no column looks like one; --currency names it"),
        };
        let is_its = |at: &usize| words(&self.names[*at]).first().is_some_and(|word| words(amount).contains(word));
        found.value.extend(ranked.into_iter().find(is_its));
        found.value.dedup();
        Ok(found)
    }

    /// Refunds and other currencies are kept apart, rather than left out by a guess.
    fn groups(&self, merchant: Option<usize>, currencies: &[usize]) -> Vec<usize> {
        let statuses = self.ranked(|column| meaning::status(&column.name).filter(|_| column.is_int_or_text()));
        statuses.iter().take(1).chain(currencies).copied().filter(|at| Some(*at) != merchant).collect()
    }

    fn sum(&self) -> Result<Decided<Option<SummedAmount>>, String> {
        let ranked =
            |rank: fn(&str) -> Option<usize>| self.ranked(|column| rank(&column.name).filter(|_| column.is_number()));
        let term = |at: usize| sql_name(&self.names[at]);
        let of_column = |at: usize| {
            Some(SummedAmount { argument: term(at), alias: self.names[at].clone(), columns: vec![at], discount: None })
        };
        let computed =
            |argument, columns, discount| Some(SummedAmount { argument, alias: "amount".into(), columns, discount });
        if let Some(amount) = &self.choices.amount {
            let sum = match self.named("amount", amount) {
                Ok(at) if self.survey.columns[at].is_number() => of_column(at),
                Err(_) if amount.contains(['*', '+', '-', '/', '(']) => computed(amount.clone(), Vec::new(), None),
                _ => {
                    return Err(format!(
                        "--amount: '{amount}' is not a column with numbers; these are: {}",
                        self.listed(|it| it.is_number())
                    ));
                }
            };
            return Ok(decided(sum, "as --amount says"));
        }
        let (amounts, prices) = (ranked(meaning::amount), ranked(meaning::price));
        Ok(match (amounts.as_slice(), ranked(meaning::quantity).first(), prices.first()) {
            ([first, others @ ..], ..) => decided(of_column(*first), self.guessed("amount", others)),
            ([], Some(quantity), Some(price)) => {
                let discount = self.survey.columns.iter().position(|it| it.discounts == Some(DiscountForm::Fractions));
                let less = discount.map(|at| format!(" * (1 - coalesce({}, 0))", term(at))).unwrap_or_default();
                let product = format!("{} * {}{less}", term(*quantity), term(*price));
                decided(computed(product, vec![*quantity, *price], discount), self.guessed("amount", &[]))
            }
            ([], None, Some(price)) => {
                let mut others =
                    self.ranked(|column| matches!(column.kind, Ok(ColumnType::Decimal { .. })).then_some(()));
                others.retain(|at| at != price);
                decided(of_column(*price), self.guessed("amount", &others))
            }
            ([], _, None) => decided(None, "no column looks like an amount; --amount names one"),
        })
    }
}
