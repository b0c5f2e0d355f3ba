//! Evaluates compiled expressions column by column.
//!
//! Invariant: an operand that can fail is evaluated only for the rows that need it. If `case`, `and`, `or` or
//! `coalesce` have already decided a row, an error of a later operand does not matter. The texts that an evaluation
//! holds at one time are limited, however many operands it has.

use std::cell::Cell;
use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

use arrow::array::types::{Date32Type, Decimal128Type, Float64Type, Int64Type, TimestampMicrosecondType};
use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Datum, RecordBatch, TimestampMicrosecondArray, UInt32Array, new_null_array,
};
use arrow::compute::kernels::zip::zip;
use arrow::compute::kernels::{boolean, cmp};
use arrow::compute::{filter_record_batch, nullif, prep_null_mask_filter, take};
use arrow::datatypes::DataType;
use arrow::error::ArrowError;

use super::collated::{chosen_for, ranks, sort_keys};
use super::node::{CompareOperator, ExprNode, TypedExpr};
use super::scalar::limited_texts;
use super::time::DatePart;
use super::time_ranges::TimeRanges;
use super::zones::is_of_other_zone;
use super::{EvaluationContext, EvaluationError, case_misses, convert, kernels, patterns, time};
use crate::window::Calendar;
use crate::work_limit::WorkStep;
use crate::zone::Tz;

impl From<ArrowError> for EvaluationError {
    fn from(error: ArrowError) -> Self {
        Self::Arrow(error.to_string())
    }
}

/// A column of values, or a single value for all rows.
#[derive(Debug, Clone)]
pub(super) enum Value {
    Column(ArrayRef),
    Scalar(ArrayRef),
}

/// Limit for the texts of one computed column. Arrow allows 2 GiB, but many queries run at the same time. Lower in
/// tests.
pub(super) const MAX_TEXT_BYTES: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };
/// Limit for the computed operands that wait for their operations, all together.
const MAX_HELD_BYTES: usize = 2 * MAX_TEXT_BYTES;
/// Longer lists are searched with a hash set.
const MAX_COMPARED: usize = 8;

pub(super) fn check_text_bytes(bytes: usize) -> Result<(), EvaluationError> {
    if bytes > MAX_TEXT_BYTES { Err(EvaluationError::TooLarge(MAX_TEXT_BYTES)) } else { Ok(()) }
}

/// The bytes of a column's texts; 0 for other types.
pub fn text_bytes(column: &ArrayRef) -> usize {
    let offsets = column.as_string_opt::<i32>().map(|texts| texts.value_offsets());
    offsets.map_or(0, |offsets| (offsets[offsets.len() - 1] - offsets[0]) as usize)
}

impl Datum for Value {
    fn get(&self) -> (&dyn Array, bool) {
        (self.array().as_ref(), self.is_scalar())
    }
}

impl Value {
    pub(super) fn array(&self) -> &ArrayRef {
        match self {
            Self::Column(array) | Self::Scalar(array) => array,
        }
    }

    pub(super) fn is_scalar(&self) -> bool {
        matches!(self, Self::Scalar(_))
    }

    /// Where in its array a row's value is.
    pub(super) fn place_of(&self, row: usize) -> usize {
        if self.is_scalar() { 0 } else { row }
    }

    /// The bytes of text that are copied to give each of `rows` rows a value of its own.
    pub(super) fn repeated_bytes(&self, rows: usize) -> usize {
        if self.is_scalar() { text_bytes(self.array()).saturating_mul(rows) } else { 0 }
    }

    fn from_operands(all: &[&Self], array: ArrayRef) -> Self {
        if all.iter().all(|value| value.is_scalar()) { Self::Scalar(array) } else { Self::Column(array) }
    }

    fn map(&self, f: impl FnOnce(&ArrayRef) -> Result<ArrayRef, EvaluationError>) -> Result<Self, EvaluationError> {
        Ok(match self {
            Self::Column(array) => Self::Column(f(array)?),
            Self::Scalar(array) => Self::Scalar(f(array)?),
        })
    }

    fn map_times(&self, f: impl Fn(i64) -> Result<i64, EvaluationError>) -> Result<Self, EvaluationError> {
        self.map(|array| {
            let times = array.as_primitive::<TimestampMicrosecondType>();
            Ok(Arc::new(times.try_unary::<_, TimestampMicrosecondType, _>(f)?))
        })
    }

    /// Returns one value for each of `rows` rows.
    pub(super) fn into_array(self, rows: usize) -> Result<ArrayRef, EvaluationError> {
        let one = match self {
            Self::Column(array) => return Ok(array),
            Self::Scalar(one) if rows == 1 => return Ok(one),
            Self::Scalar(one) => one,
        };
        check_text_bytes(text_bytes(&one).saturating_mul(rows))?;
        Ok(take(&one, &UInt32Array::from_value(0, rows), None)?)
    }

    fn into_bools(self, rows: usize) -> Result<BooleanArray, EvaluationError> {
        Ok(self.into_array(rows)?.as_boolean().clone())
    }
}

#[derive(Clone, Copy)]
struct Input<'a> {
    rows: &'a RecordBatch,
    context: &'a EvaluationContext<'a>,
    /// Bytes of computed texts that wait for their operations.
    held: &'a Cell<usize>,
}

pub(super) fn evaluate(
    typed: &TypedExpr,
    rows: &RecordBatch,
    context: &EvaluationContext<'_>,
) -> Result<Value, EvaluationError> {
    Input { rows, context, held: &Cell::new(0) }.value(typed)
}

/// As `evaluate`, with a value for each row.
pub(super) fn evaluate_each(
    typed: &TypedExpr,
    rows: &RecordBatch,
    context: &EvaluationContext<'_>,
) -> Result<ArrayRef, EvaluationError> {
    let input = Input { rows, context, held: &Cell::new(0) };
    input.for_each_row(input.value(typed)?)
}

pub(super) fn evaluate_filter(
    typed: &TypedExpr,
    rows: &RecordBatch,
    context: &EvaluationContext<'_>,
) -> Result<BooleanArray, EvaluationError> {
    if typed.data_type != DataType::Boolean {
        return Err(EvaluationError::Rows("a condition is bool".into()));
    }
    if let Some(passed) = TimeRanges::of(typed, context).and_then(|ranges| ranges.passed(rows)) {
        return Ok(passed);
    }
    Ok(true_only(evaluate(typed, rows, context)?.into_bools(rows.num_rows())?))
}

/// Turns null into false.
fn true_only(bools: BooleanArray) -> BooleanArray {
    if bools.null_count() == 0 { bools } else { prep_null_mask_filter(&bools) }
}

fn all_rows(count: usize) -> BooleanArray {
    BooleanArray::new(arrow::buffer::BooleanBuffer::new_set(count), None)
}

impl Input<'_> {
    fn count(&self) -> usize {
        self.rows.num_rows()
    }

    fn for_each_row(&self, value: Value) -> Result<ArrayRef, EvaluationError> {
        self.context.allow_texts(value.repeated_bytes(self.count()))?;
        value.into_array(self.count())
    }

    fn value(&self, typed: &TypedExpr) -> Result<Value, EvaluationError> {
        let before = self.held.get();
        let value = self.computed(typed)?;
        if !matches!(typed.node, ExprNode::Column(_) | ExprNode::Literal(_) | ExprNode::Param(_)) {
            // It takes the place of its own operands.
            self.held.set(before + text_bytes(value.array()));
            if self.held.get() > MAX_HELD_BYTES {
                return Err(EvaluationError::TooLarge(MAX_HELD_BYTES));
            }
        }
        self.context.allow(WorkStep::Holding(self.held.get())).map(|()| value)
    }

    fn computed(&self, typed: &TypedExpr) -> Result<Value, EvaluationError> {
        match &typed.node {
            ExprNode::Column(column) => self.column(*column, &typed.data_type),
            ExprNode::Literal(value) => Ok(Value::Scalar(value.clone())),
            ExprNode::Param(index) => self.param(*index, &typed.data_type),
            ExprNode::Now => Ok(timestamp_scalar(self.context.now_us)),
            ExprNode::LocalTime(local) => Ok(timestamp_scalar(self.context.calendar.instant_of_local(*local))),
            ExprNode::Convert(from)
                if matches!(typed.data_type, DataType::Date32 | DataType::Duration(_)) && is_of_other_zone(from) =>
            {
                let (times, calendar) = self.times(from)?;
                times.map(|array| convert::convert(array, &typed.data_type, calendar))
            }
            ExprNode::Convert(from) | ExprNode::Shown(from) => {
                self.value(from)?.map(|array| convert::convert(array, &typed.data_type, self.context.calendar))
            }
            ExprNode::Arithmetic(operator, left, right) => {
                kernels::arithmetic(*operator, &self.value(left)?, &self.value(right)?, &typed.data_type)
            }
            ExprNode::Negate(of) => self.value(of)?.map(|array| kernels::negate(array, &typed.data_type)),
            ExprNode::Absolute(of) => self.value(of)?.map(|array| kernels::absolute(array, &typed.data_type)),
            ExprNode::Round(rounding, of, digits) => {
                self.value(of)?.map(|array| kernels::round(*rounding, array, *digits, &typed.data_type))
            }
            ExprNode::Compare(comparison, left, right) => self.comparison(*comparison, left, right),
            ExprNode::Collate(_, of) => self.value(of),
            ExprNode::SortKey(collation, of) => self.value(of)?.map(|texts| sort_keys(texts, *collation)),
            ExprNode::And(all) => self.and_or(all, true),
            ExprNode::Or(all) => self.and_or(all, false),
            ExprNode::Not(of) => self.value(of)?.map(|array| Ok(Arc::new(boolean::not(array.as_boolean())?))),
            ExprNode::IsNull(of) => self.value(of)?.map(|array| Ok(Arc::new(boolean::is_null(array)?))),
            ExprNode::IsBool(expected, of) => self.value(of)?.map(|array| {
                let bools = array.as_boolean().iter();
                Ok(Arc::new(bools.map(|value| Some(value == Some(*expected))).collect::<BooleanArray>()))
            }),
            ExprNode::Between(three) => self.between(three),
            ExprNode::InList(value, list) => self.in_list(value, list),
            ExprNode::Like { value, pattern, ignore_case } => self.like(value, pattern, *ignore_case),
            ExprNode::Case { operand, branches, otherwise } => {
                self.case(typed, operand.as_deref(), branches, otherwise.as_deref())
            }
            ExprNode::Coalesce(all) => self.coalesce(all),
            ExprNode::NullIf { value, other, common } => self.null_if(value, other, common),
            ExprNode::Call(kernel, arguments, collation) => {
                let values = arguments.iter().map(|argument| self.value(argument)).collect::<Result<Vec<_>, _>>()?;
                kernel.evaluate(&values, self.count(), *collation, self.context)
            }

            ExprNode::Shift(..) | ExprNode::ChangeZone(..) | ExprNode::Truncate(..) if is_of_other_zone(typed) => {
                self.times(typed)?.0.map_times(|local| Ok(self.context.calendar.instant_of_local(local)))
            }
            ExprNode::Shift(..) | ExprNode::ChangeZone(..) | ExprNode::Truncate(..) => Ok(self.times(typed)?.0),
            ExprNode::InSession(session, of) => {
                self.times(of)?.0.map_times(|local| Ok(session.instant_of_local(local)))
            }
            ExprNode::Extract(DatePart::Epoch, of) => self
                .value(of)?
                .map(|array| Ok(Arc::new(time::extract(DatePart::Epoch, array.as_primitive(), self.context.calendar)))),
            ExprNode::Extract(field, of) => {
                let (times, calendar) = self.times(of)?;
                times.map(|array| Ok(Arc::new(time::extract(*field, array.as_primitive(), calendar))))
            }
            ExprNode::Format(format, of) => {
                let (times, calendar) = self.times(of)?;
                let show = |time: Option<i64>| Ok(time.map(|time| format.show(calendar.local_of(time))));
                times.map(|array| {
                    limited_texts(array.as_primitive::<TimestampMicrosecondType>().iter().map(show), self.context)
                })
            }
        }
    }

    /// With the calendar to read them by. Times of a named zone are given as if it were UTC, whose clocks skip none.
    fn times(&self, typed: &TypedExpr) -> Result<(Value, &Calendar), EvaluationError> {
        Ok(match &typed.node {
            ExprNode::Shift(of, by) => {
                let ((times, calendar), is_present) = (self.times(of)?, of.depends_on_now());
                (times.map_times(|at| time::shift(at, *by, calendar, is_present))?, calendar)
            }
            ExprNode::Truncate(unit, of) => {
                let (times, calendar) = self.times(of)?;
                (times.map(|array| Ok(Arc::new(time::truncate(*unit, array.as_primitive(), calendar))))?, calendar)
            }
            ExprNode::ChangeZone(change, of) => {
                let (times, calendar) = match of.node {
                    ExprNode::LocalTime(local) => (timestamp_scalar(local), Tz::UTC.calendar()),
                    _ => self.times(of)?,
                };
                (times.map_times(|at| Ok(change.shown(at, calendar)))?, Tz::UTC.calendar())
            }
            _ => (self.value(typed)?, self.context.calendar),
        })
    }

    fn param(&self, index: usize, data_type: &DataType) -> Result<Value, EvaluationError> {
        match self.context.params.get(index) {
            Some(value) if value.len() == 1 && value.data_type() == data_type => Ok(Value::Scalar(value.clone())),
            _ => Err(EvaluationError::Param(index + 1)),
        }
    }

    fn column(&self, column: usize, data_type: &DataType) -> Result<Value, EvaluationError> {
        match self.rows.columns().get(column) {
            Some(array) if array.data_type() == data_type => Ok(Value::Column(array.clone())),
            Some(array) => Err(EvaluationError::Rows(format!("column {column} is {}", array.data_type()))),
            None => Err(EvaluationError::Rows(format!("there is no column {column}"))),
        }
    }

    /// The value where `mask` is true, and anything elsewhere. Operands that can fail are evaluated only for those
    /// rows.
    fn value_where(&self, typed: &TypedExpr, mask: &BooleanArray) -> Result<Value, EvaluationError> {
        let needed = mask.true_count();
        if !typed.can_fail || needed == self.count() {
            return self.value(typed);
        }
        if needed == 0 {
            return Ok(Value::Scalar(new_null_array(&typed.data_type, 1)));
        }
        let rows = filter_record_batch(self.rows, mask)?;
        let values = match (Input { rows: &rows, ..*self }).value(typed)? {
            one @ Value::Scalar(_) => return Ok(one),
            Value::Column(values) => values,
        };
        let mut next = 0..needed as u32;
        let places = mask.values().iter().map(|needed| if needed { next.next() } else { None });
        Ok(Value::Column(take(&values, &places.collect::<UInt32Array>(), None)?))
    }

    /// The values of `new` where `mask` is true, and those of `old` elsewhere.
    fn replace_where(&self, mask: &BooleanArray, new: &TypedExpr, old: &Value) -> Result<Value, EvaluationError> {
        let (before, replaced) = (self.held.get(), mask.true_count());
        // `old` may be the result of earlier branches, which nothing has counted.
        self.held.set(before + text_bytes(old.array()));
        let new = self.value_where(new, mask)?;
        self.held.set(before);
        self.context.allow_texts(new.repeated_bytes(replaced) + old.repeated_bytes(mask.len() - replaced))?;
        let both = zip(mask, &new, old)?;
        check_text_bytes(text_bytes(&both)).map(|()| Value::Column(both))
    }

    /// `and` (if `neutral` is true) or `or` (if it is false), in SQL's three-valued logic.
    fn and_or(&self, all: &[TypedExpr], neutral: bool) -> Result<Value, EvaluationError> {
        let mut result: Option<BooleanArray> = None;
        for typed in all {
            let Some(so_far) = result else {
                result = Some(self.value(typed)?.into_bools(self.count())?);
                continue;
            };
            let value = if typed.can_fail {
                let open = so_far.iter().map(|value| Some(value != Some(!neutral))).collect();
                self.value_where(typed, &open)?
            } else {
                self.value(typed)?
            };
            let value = value.into_bools(self.count())?;
            result = Some(match neutral {
                true => boolean::and_kleene(&so_far, &value)?,
                false => boolean::or_kleene(&so_far, &value)?,
            });
        }
        Ok(Value::Column(Arc::new(result.unwrap_or_else(|| all_rows(self.count())))))
    }

    fn comparison(
        &self,
        comparison: CompareOperator,
        left: &TypedExpr,
        right: &TypedExpr,
    ) -> Result<Value, EvaluationError> {
        if let (ExprNode::SortKey(collation, left), ExprNode::SortKey(_, right)) = (&left.node, &right.node)
            && !collation.is_bytes()
        {
            let [left, right] = ranks(*collation, [&self.value(left)?, &self.value(right)?]);
            return compare(comparison, &left, &right);
        }
        let (one, other) = (self.value(left)?, self.value(right)?);
        let result = compare(comparison, &one, &other)?;
        let matches = match comparison {
            CompareOperator::Equal | CompareOperator::NotDistinct => BooleanArray::true_count,
            CompareOperator::NotEqual | CompareOperator::Distinct => BooleanArray::false_count,
            _ => return Ok(result),
        };
        let (texts, constant) = if other.is_scalar() { (one, other) } else { (other, one) };
        case_misses::among(self.context, right, (&texts, &[constant]), || matches(result.array().as_boolean()) > 0);
        Ok(result)
    }

    fn like(&self, value: &TypedExpr, pattern: &TypedExpr, ignore_case: bool) -> Result<Value, EvaluationError> {
        let (texts, patterns) = (self.value(value)?, self.value(pattern)?);
        let found = match chosen_for(pattern).filter(|collation| collation.ignores_case()) {
            Some(collation) => patterns::matches_by(collation, &texts, &patterns, self.context)?,
            None => patterns::matches(&texts, &patterns, ignore_case, self.context)?,
        };
        case_misses::of_pattern(self.context, pattern, (&texts, &patterns), &found);
        Ok(Value::from_operands(&[&texts, &patterns], Arc::new(found)))
    }

    fn between(&self, [value, low, high]: &[TypedExpr; 3]) -> Result<Value, EvaluationError> {
        let (value, low, high) = (self.value(value)?, self.value(low)?, self.value(high)?);
        let above = compare(CompareOperator::GreaterOrEqual, &value, &low)?.into_bools(self.count())?;
        let below = compare(CompareOperator::LessOrEqual, &value, &high)?.into_bools(self.count())?;
        Ok(Value::Column(Arc::new(boolean::and_kleene(&above, &below)?)))
    }

    fn in_list(&self, operand: &TypedExpr, list: &[TypedExpr]) -> Result<Value, EvaluationError> {
        let value = self.value(operand)?;
        let list = list.iter().map(|one| self.value(one)).collect::<Result<Vec<_>, _>>()?;
        if list.len() > MAX_COMPARED
            && list.iter().all(Value::is_scalar)
            && let Some(found) = in_set(value.array(), &list)
        {
            case_misses::among(self.context, operand, (&value, &list), || found.true_count() > 0);
            return Ok(Value::from_operands(&[&value], Arc::new(found)));
        }
        let mut found: Option<BooleanArray> = None;
        for one in &list {
            self.context.check()?;
            let equal = compare(CompareOperator::Equal, &value, one)?.into_bools(self.count())?;
            found = Some(match found {
                Some(found) => boolean::or_kleene(&found, &equal)?,
                None => equal,
            });
        }
        let found = found.unwrap_or_else(|| BooleanArray::from(vec![false; self.count()]));
        case_misses::among(self.context, operand, (&value, &list), || found.true_count() > 0);
        Ok(Value::Column(Arc::new(found)))
    }

    fn case(
        &self,
        typed: &TypedExpr,
        operand: Option<&TypedExpr>,
        branches: &[(TypedExpr, TypedExpr)],
        otherwise: Option<&TypedExpr>,
    ) -> Result<Value, EvaluationError> {
        let operand = operand.map(|operand| self.value(operand)).transpose()?;
        let mut open = all_rows(self.count());
        let mut hits = Vec::with_capacity(branches.len());
        for (condition, result) in branches {
            let holds = match &operand {
                None => self.value_where(condition, &open)?,
                Some(operand) => compare(CompareOperator::Equal, operand, &self.value_where(condition, &open)?)?,
            };
            let hit = boolean::and(&open, &true_only(holds.into_bools(self.count())?))?;
            open = boolean::and_not(&open, &hit)?;
            hits.push((hit, result));
        }
        let mut value = match otherwise {
            Some(otherwise) => self.value_where(otherwise, &open)?,
            None => Value::Scalar(new_null_array(&typed.data_type, 1)),
        };
        for (hit, result) in hits {
            if hit.true_count() > 0 {
                value = self.replace_where(&hit, result, &value)?;
            }
        }
        self.for_each_row(value).map(Value::Column)
    }

    fn coalesce(&self, all: &[TypedExpr]) -> Result<Value, EvaluationError> {
        let Some((first, rest)) = all.split_first() else {
            return Err(EvaluationError::Arrow("coalesce needs an argument".into()));
        };
        let mut value = self.value(first)?;
        for next in rest {
            if value.array().null_count() == 0 {
                break;
            }
            if value.is_scalar() {
                value = self.value(next)?;
                continue;
            }
            let open = boolean::is_null(value.array())?;
            value = self.replace_where(&open, next, &value)?;
        }
        Ok(value)
    }

    fn null_if(&self, value: &TypedExpr, other: &TypedExpr, common: &DataType) -> Result<Value, EvaluationError> {
        let (collation, value, other) = (chosen_for(other).unwrap_or_default(), self.value(value)?, self.value(other)?);
        let compared = value.map(|array| convert::convert(array, common, self.context.calendar))?;
        let compared = compared.map(|values| sort_keys(values, collation))?;
        let equal = compare(CompareOperator::Equal, &compared, &other)?.into_bools(self.count())?;
        Ok(Value::Column(nullif(&self.for_each_row(value)?, &true_only(equal))?))
    }
}

fn timestamp_scalar(at_us: i64) -> Value {
    Value::Scalar(Arc::new(TimestampMicrosecondArray::from(vec![at_us])))
}

fn compare(comparison: CompareOperator, left: &Value, right: &Value) -> Result<Value, EvaluationError> {
    let (one, other) = (without_negative_zero(left)?, without_negative_zero(right)?);
    let (l, r) = (one.as_ref().unwrap_or(left), other.as_ref().unwrap_or(right));
    let result = match comparison {
        CompareOperator::Equal => cmp::eq(l, r)?,
        CompareOperator::NotEqual => cmp::neq(l, r)?,
        CompareOperator::Less => cmp::lt(l, r)?,
        CompareOperator::LessOrEqual => cmp::lt_eq(l, r)?,
        CompareOperator::Greater => cmp::gt(l, r)?,
        CompareOperator::GreaterOrEqual => cmp::gt_eq(l, r)?,
        CompareOperator::Distinct => cmp::distinct(l, r)?,
        CompareOperator::NotDistinct => cmp::not_distinct(l, r)?,
    };
    Ok(Value::from_operands(&[left, right], Arc::new(result)))
}

/// Arrow sorts −0.0 before 0.0, but SQL has only one zero.
fn without_negative_zero(value: &Value) -> Result<Option<Value>, EvaluationError> {
    if *value.array().data_type() != DataType::Float64 {
        return Ok(None);
    }
    let add_zero = |array: &ArrayRef| -> Result<ArrayRef, EvaluationError> {
        Ok(Arc::new(array.as_primitive::<Float64Type>().unary::<_, Float64Type>(|value| value + 0.0)))
    };
    value.map(add_zero).map(Some)
}

/// `None` for types that the set does not support.
fn in_set(values: &ArrayRef, list: &[Value]) -> Option<BooleanArray> {
    fn search<T: Hash + Eq>(
        values: impl Iterator<Item = Option<T>>,
        list: impl Iterator<Item = Option<T>>,
    ) -> BooleanArray {
        let mut has_null = false;
        let set: HashSet<T> = list.inspect(|one| has_null |= one.is_none()).flatten().collect();
        // `x in (1, null)` is null if x is not 1.
        let absent = if has_null { None } else { Some(false) };
        values.map(|value| if set.contains(&value?) { Some(true) } else { absent }).collect()
    }
    macro_rules! search_primitive {
        ($type:ty) => {
            search(
                values.as_primitive::<$type>().iter(),
                list.iter().map(|one| one.array().as_primitive::<$type>().iter().next().flatten()),
            )
        };
    }
    Some(match values.data_type() {
        DataType::Int64 => search_primitive!(Int64Type),
        DataType::Date32 => search_primitive!(Date32Type),
        DataType::Timestamp(..) => search_primitive!(TimestampMicrosecondType),
        DataType::Decimal128(..) => search_primitive!(Decimal128Type),
        DataType::Utf8 => search(
            values.as_string::<i32>().iter(),
            list.iter().map(|one| one.array().as_string::<i32>().iter().next().flatten()),
        ),
        _ => return None,
    })
}
