//! Finds the type of a file's column from its values, and the forms of the file's numbers and dates. Pure.
//!
//! Invariant: values are read by the functions that will read them in a load. A type is proposed if all values fit it; an amount, a
//! quantity or a time also if few do not, and that is told. What may mean two things is refused, with the flag that decides it.

use holdfast_gate::parse::date_form::{DateOrder, WrittenTime, written_time};
use holdfast_gate::parse::number_form::{NumberForm, is_null, plain_number};
use holdfast_gate::parse::row_error::excerpt;
use holdfast_gate::parse::timestamp::DAY_MICROS;
use holdfast_gate::parse::value;
use holdfast_model::schema::{ColumnType, MAX_COLUMN_PRECISION};
use xxhash_rust::xxh3::xxh3_64;

use super::meaning;
use super::spare::SpareReason;
use super::survey::{SurveyedColumn, UnwantedReason};
use crate::ingest_source::cells::TypedCell;

const FORMS: [NumberForm; 2] = [NumberForm::Point, NumberForm::Comma];
/// After so many values that do not fit, a type is not tried any more.
const MOST_MISFITS: u64 = 100;
/// More decimals than these are those of a binary number.
const MOST_DECIMALS: usize = 10;

/// How well the values fit one way to read them.
#[derive(Debug, Default)]
struct Fit {
    misfits: u64,
    first_misfit: Option<String>,
    /// Of numbers: the most digits before and after the point.
    whole: usize,
    decimals: usize,
    /// Of numbers: some are no 64-bit integers; some are as only binary numbers are written.
    is_beyond_int: bool,
    is_binary: bool,
    /// Of times: some have a time of day, or a zone.
    has_clock: bool,
}

/// What the values of a column have shown so far.
#[derive(Debug, Default)]
pub struct ColumnProfile {
    name: String,
    /// Its name or a flag says that it has amounts, or times.
    is_money: bool,
    is_time: bool,
    is_quantity: bool,
    hashes: Option<Vec<u64>>,
    values: u64,
    has_nulls: bool,
    bools: Fit,
    /// With a decimal point, with a decimal comma.
    numbers: [Fit; 2],
    /// By `DateOrder::ALL`.
    times: [Fit; 3],
    /// The first texts whose values depend on the form.
    two_numbers: Option<String>,
    two_days: Option<String>,
}

/// What a flag says of a column.
#[derive(Debug, Clone, Copy)]
pub struct ColumnRole {
    pub is_money: bool,
    pub is_time: bool,
    pub may_be_key: bool,
}

impl Fit {
    fn is_tried(&self) -> bool {
        self.misfits <= MOST_MISFITS
    }

    fn miss(&mut self, text: &str) {
        self.misfits += 1;
        self.first_misfit.get_or_insert_with(|| excerpt(text.as_bytes()));
    }

    fn number(&mut self, digits: &str) {
        let small =
            digits.contains(['e', 'E']).then(|| digits.parse::<f64>().ok()).flatten().filter(|it| it.abs() < 1e15);
        let without_exponent = small.map(|number| number.to_string());
        let unsigned = without_exponent.as_deref().unwrap_or(digits).trim_start_matches('-');
        let (whole, decimals) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        // Programs write 7.0 for a whole number in a column with gaps, and fill decimals with zeros.
        let is_filled = decimals == "0" || decimals.len() > MOST_DECIMALS;
        let decimals = if is_filled { decimals.trim_end_matches('0') } else { decimals };
        self.is_binary |=
            decimals.len() > MOST_DECIMALS || !whole.bytes().chain(decimals.bytes()).all(|it| it.is_ascii_digit());
        self.is_beyond_int |= whole.len() > 18 && value::int(digits.as_bytes()).is_err();
        (self.whole, self.decimals) = (self.whole.max(whole.len()), self.decimals.max(decimals.len()));
    }
}

impl ColumnProfile {
    pub fn new(name: &str, role: ColumnRole) -> Self {
        let (is_money, is_time) = (role.is_money || meaning::is_money(name), role.is_time || meaning::is_time(name));
        let is_quantity = meaning::quantity(name).is_some();
        let hashes = role.may_be_key.then(Vec::new);
        Self { name: name.to_owned(), is_money, is_time, is_quantity, hashes, ..Self::default() }
    }

    fn expects_numbers(&self) -> bool {
        self.is_money || self.is_quantity
    }

    pub fn add(&mut self, cell: &TypedCell<'_>) {
        let text = cell.text();
        if let Some(hashes) = &mut self.hashes {
            hashes.push(xxh3_64(text.as_bytes()));
        }
        let text = text.trim();
        if is_null(text) || text.starts_with("0000-00-00") {
            self.has_nulls = true;
            return;
        }
        // It has no value, and a load will say so.
        if cell.fault().is_some() {
            return;
        }
        self.values += 1;
        if !text.eq_ignore_ascii_case("true") && !text.eq_ignore_ascii_case("false") {
            self.bools.miss(text);
        }
        match cell {
            TypedCell::Number(digits) => self.numbers.iter_mut().for_each(|fit| fit.number(digits)),
            _ => self.add_written_number(text),
        }
        self.add_time(text);
    }

    fn add_written_number(&mut self, text: &str) {
        // Postcodes and phone numbers would lose their first signs.
        let is_code = !self.is_money
            && (text.starts_with('+')
                || matches!(text.as_bytes(), [b'0', b'0'..=b'9', ..])
                || value::has_lost_digits(text.as_bytes()));
        let mut read = [None, None];
        for ((fit, form), read) in
            self.numbers.iter_mut().zip(FORMS).zip(&mut read).filter(|((fit, _), _)| fit.is_tried())
        {
            let number = plain_number(text.as_bytes(), form).ok().flatten().map(|number| number.digits);
            *read = number.filter(|digits| !is_code && value::double(digits.as_bytes()).is_ok());
            match read {
                Some(digits) => fit.number(digits),
                None => fit.miss(text),
            }
        }
        if let [Some(point), Some(comma)] = &read
            && point != comma
            && self.two_numbers.as_ref().is_none_or(|known| !known.contains(',') && text.contains(','))
        {
            self.two_numbers = Some(text.to_owned());
        }
    }

    fn add_time(&mut self, text: &str) {
        // An id of ten digits is no time.
        let is_number = text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') && text.matches('.').count() < 2;
        let mut known = None;
        for (fit, order) in self.times.iter_mut().zip(DateOrder::ALL).filter(|(fit, _)| fit.is_tried()) {
            match written_time(text, Some(order)).ok().filter(|_| self.is_time || !is_number) {
                Some(time) => {
                    fit.has_clock |=
                        !matches!(time, WrittenTime::Local(micros) if micros % DAY_MICROS == 0) || text.contains(':');
                    if *known.get_or_insert(time) != time && self.two_days.is_none() {
                        self.two_days = Some(text.to_owned());
                    }
                }
                None => fit.miss(text),
            }
        }
    }

    /// `is_expected`: the column's name promises this type, so a few other values are mistakes.
    fn fits(&self, fit: &Fit, is_expected: bool) -> bool {
        self.values > 0 && (fit.misfits == 0 || is_expected && fit.is_tried() && fit.misfits * 10 <= self.values)
    }

    /// `numbers`, `dates`: the file's forms, if any value depends on them.
    pub fn finish(self, numbers: Option<NumberForm>, dates: Option<DateOrder>) -> SurveyedColumn {
        let number = &self.numbers[usize::from(numbers == Some(NumberForm::Comma))];
        let time = &self.times[DateOrder::ALL.into_iter().position(|order| Some(order) == dates).unwrap_or(0)];
        let (is_number, is_time) =
            (self.fits(number, self.expects_numbers()) && !meaning::is_code(&self.name), self.fits(time, self.is_time));
        let (kind, expected) = match () {
            () if is_number => (self.number_type(number), Some(number)),
            () if is_time => (if time.has_clock { ColumnType::Timestamp } else { ColumnType::Date }, Some(time)),
            () if self.fits(&self.bools, false) => (ColumnType::Bool, None),
            () => (
                ColumnType::Text,
                [(self.expects_numbers(), number), (self.is_time, time)].iter().find(|it| it.0).map(|it| it.1),
            ),
        };
        let remark = match expected.and_then(|fit| Some((fit.misfits, fit.first_misfit.as_ref()?))) {
            _ if self.values == 0 => Some("has no values, so it is taken as text".to_owned()),
            Some((_, value)) if kind == ColumnType::Text => {
                Some(format!("is taken as text, since it has values like '{value}'"))
            }
            Some((count, value)) => Some(format!(
                "has values that are no {kind}, such as '{value}': {count}; ingest's --skip-bad FILE loads the other rows"
            )),
            None => None,
        };
        let drops_rows = kind != ColumnType::Text && expected.is_some_and(|fit| fit.misfits > 0);
        SurveyedColumn {
            is_spare: drops_rows.then_some(SpareReason::InvalidValues),
            may_be_time: is_number && is_time,
            may_be_null: self.has_nulls,
            is_unwanted: meaning::is_secret(&self.name).then_some(UnwantedReason::Secret),
            hashes: self.hashes.unwrap_or_default(),
            remark,
            ..SurveyedColumn::new(self.name, Ok(kind))
        }
    }

    /// With room for later files: larger numbers, and cents where this one has none.
    fn number_type(&self, fit: &Fit) -> ColumnType {
        let scale = fit.decimals.max(2);
        let precision = if fit.whole + scale <= 14 { 18 } else { MAX_COLUMN_PRECISION };
        match fit {
            Fit { is_binary: true, .. } => ColumnType::Double,
            Fit { decimals: 0, is_beyond_int: true, .. } if !self.is_money => ColumnType::Text,
            Fit { decimals: 0, .. } if !self.is_money => ColumnType::Int,
            _ if fit.whole + scale > usize::from(precision) => ColumnType::Double,
            _ => ColumnType::Decimal { precision, scale: scale as u8 },
        }
    }
}

/// Of the ways to read a file, those that most columns fit, and then most values.
fn best_ways<const N: usize>(
    columns: &[ColumnProfile],
    fits: impl Fn(&ColumnProfile) -> (&[Fit; N], bool),
) -> Vec<usize> {
    let score = |way: usize| {
        let fitting =
            columns.iter().map(|column| (column, fits(column))).filter(|(it, (all, is))| it.fits(&all[way], *is));
        fitting.fold((0, 0), |(count, misfits), (_, (all, _))| (count + 1, misfits - all[way].misfits as i64))
    };
    let best = (0..N).map(score).max();
    (0..N).filter(|way| Some(score(*way)) == best).collect()
}

/// The file's decimal mark; `None`: a load needs no flag for it. `is_usual`: it was written for programs, so `1.234` has a decimal point.
pub fn number_form(columns: &[ColumnProfile], is_usual: bool) -> Result<Option<NumberForm>, String> {
    let is_number = |column: &&ColumnProfile| column.fits(&column.numbers[0], column.expects_numbers());
    let mut doubts =
        columns.iter().filter(is_number).filter_map(|column| Some((&column.name, column.two_numbers.as_ref()?)));
    let doubt = doubts.find(|(_, text)| !is_usual || text.contains(','));
    match (best_ways(columns, |column| (&column.numbers, column.expects_numbers())).as_slice(), doubt) {
        ([1], _) => Ok(Some(NumberForm::Comma)),
        (_, None) => Ok(None),
        ([0], Some(_)) => Ok(Some(NumberForm::Point)),
        (_, Some((name, text))) => Err(format!(
            "column '{name}' has '{text}', whose mark may stand before decimals or between thousands: say which, by --numbers point \
             (1,234.50) or --numbers comma (1.234,50)"
        )),
    }
}

/// The order of the file's dates; `None`: they show it themselves.
pub fn date_order(columns: &[ColumnProfile]) -> Result<Option<DateOrder>, String> {
    let best = best_ways(columns, |column| (&column.times, column.is_time));
    let is_time = |column: &&ColumnProfile| column.fits(&column.times[best[0]], column.is_time);
    let doubt = columns.iter().filter(is_time).find_map(|column| Some((&column.name, column.two_days.as_ref()?)));
    match (best.as_slice(), doubt) {
        ([_, _, _], None) => Ok(None),
        ([_, _, ..], Some((name, text))) => Err(format!(
            "column '{name}' has '{text}', in which day, month or year may come first: say which, by --dates dmy, mdy or ymd"
        )),
        _ => Ok(Some(DateOrder::ALL[best[0]])),
    }
}
