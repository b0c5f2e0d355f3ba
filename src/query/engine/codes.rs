//! Encodes column values as 128-bit codes, on which grouping, minimum, maximum and sorting work.
//!
//! Invariant: values of a column are equal exactly if their codes are equal. Except for texts and wide decimals, codes have the
//! order of the values. A code can be decoded to its value.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Date32Array, Decimal128Array, Decimal256Array, DurationMicrosecondArray,
    Float64Array, Int64Array, StringArray, StringBuilder, TimestampMicrosecondArray, new_null_array,
};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Decimal256Type, DurationMicrosecondType, Float64Type, Int64Type, TimeUnit,
    TimestampMicrosecondType, i256,
};

use super::long_texts::LongTexts;

/// Texts up to this length are packed into their code. Longer ones get an id.
const MAX_PACKED_BYTES: usize = 15;
/// Marks the code of a long text, in the byte where packed texts have their length.
const LONG_TEXT_TAG: u128 = 0x10 << 120;

/// For the code of a text: its number among the long ones. `None`: it is packed.
#[inline]
pub fn long_text_number(code: i128) -> Option<u32> {
    (code as u128 & LONG_TEXT_TAG != 0).then_some(code as u32)
}

/// Appends the code of each row of `array` to `codes`. The codes of nulls are meaningless.
pub fn encode(array: &dyn Array, long: &mut LongTexts, codes: &mut Vec<i128>) {
    codes.reserve(array.len());
    match array.data_type() {
        DataType::Int64 => codes.extend(array.as_primitive::<Int64Type>().values().iter().map(|v| i128::from(*v))),
        DataType::Timestamp(TimeUnit::Microsecond, None) => {
            codes.extend(array.as_primitive::<TimestampMicrosecondType>().values().iter().map(|v| i128::from(*v)));
        }
        DataType::Duration(_) => {
            codes.extend(array.as_primitive::<DurationMicrosecondType>().values().iter().map(|v| i128::from(*v)));
        }
        DataType::Date32 => codes.extend(array.as_primitive::<Date32Type>().values().iter().map(|v| i128::from(*v))),
        DataType::Decimal128(..) => codes.extend_from_slice(array.as_primitive::<Decimal128Type>().values()),
        // They are rare, so their digits share the ids of long texts.
        DataType::Decimal256(..) => {
            let values = array.as_primitive::<Decimal256Type>().values();
            codes.extend(values.iter().map(|value| slow_text_code(value.to_string().as_bytes(), long)));
        }
        DataType::Float64 => codes.extend(array.as_primitive::<Float64Type>().values().iter().map(|v| double_code(*v))),
        DataType::Boolean => codes.extend(array.as_boolean().values().iter().map(i128::from)),
        DataType::Utf8 => encode_texts(array, long, codes),
        DataType::Null => codes.resize(codes.len() + array.len(), 0),
        other => unreachable!("a plan has no columns of type {other}"),
    }
}

fn encode_texts(array: &dyn Array, long: &mut LongTexts, codes: &mut Vec<i128>) {
    let texts = array.as_string::<i32>();
    let (offsets, bytes) = (texts.value_offsets(), texts.value_data());
    codes.extend(offsets.windows(2).map(|ends| text_code(bytes, ends[0] as usize, ends[1] as usize, long)));
}

/// By length: the mask for a packed text's bytes, and its length in the highest byte.
const MASKS: [(u128, u128); MAX_PACKED_BYTES + 1] = {
    let mut masks = [(0, 0); MAX_PACKED_BYTES + 1];
    let mut len = 0;
    while len <= MAX_PACKED_BYTES {
        masks[len] = ((1 << (8 * len)) - 1, (len as u128) << 120);
        len += 1;
    }
    masks
};

/// The code of the text at `start..end` of a column's bytes.
#[inline(always)]
pub fn text_code(bytes: &[u8], start: usize, end: usize, long: &mut LongTexts) -> i128 {
    match (MASKS.get(end - start), bytes.get(start..start + 16)) {
        // One load and a mask are faster than a copy of unknown length.
        (Some((mask, len)), Some(word)) => {
            (u128::from_le_bytes(word.try_into().expect("sixteen bytes")) & mask | len) as i128
        }
        _ => slow_text_code(&bytes[start..end], long),
    }
}

/// The code of a long text, or of one so close to the end of the bytes that 16 bytes cannot be read.
#[inline(never)]
fn slow_text_code(text: &[u8], long: &mut LongTexts) -> i128 {
    if text.len() <= MAX_PACKED_BYTES {
        return pack(text) as i128;
    }
    (LONG_TEXT_TAG | u128::from(long.number_of(text))) as i128
}

fn pack(text: &[u8]) -> u128 {
    let mut word = [0; 16];
    word[..text.len()].copy_from_slice(text);
    u128::from_le_bytes(word) | (text.len() as u128) << 120
}

/// Keeps the order of numbers, with NaN last. All zeros are equal, and all NaNs.
fn double_code(value: f64) -> i128 {
    let value = if value.is_nan() { f64::NAN.abs() } else { value + 0.0 };
    let bits = value.to_bits() as i64;
    i128::from(bits ^ (((bits >> 63) as u64) >> 1) as i64)
}

fn double_of(code: i128) -> f64 {
    let bits = code as i64;
    f64::from_bits((bits ^ (((bits >> 63) as u64) >> 1) as i64) as u64)
}

/// Decodes codes into an array of `data_type`.
pub fn decode(data_type: &DataType, codes: impl Iterator<Item = Option<i128>>, long: &LongTexts) -> ArrayRef {
    match data_type {
        DataType::Int64 => Arc::new(codes.map(|c| c.map(|c| c as i64)).collect::<Int64Array>()),
        DataType::Timestamp(TimeUnit::Microsecond, None) => {
            Arc::new(codes.map(|c| c.map(|c| c as i64)).collect::<TimestampMicrosecondArray>())
        }
        DataType::Duration(_) => Arc::new(codes.map(|c| c.map(|c| c as i64)).collect::<DurationMicrosecondArray>()),
        DataType::Date32 => Arc::new(codes.map(|c| c.map(|c| c as i32)).collect::<Date32Array>()),
        DataType::Decimal128(..) => Arc::new(codes.collect::<Decimal128Array>().with_data_type(data_type.clone())),
        DataType::Float64 => Arc::new(codes.map(|c| c.map(double_of)).collect::<Float64Array>()),
        DataType::Boolean => Arc::new(codes.map(|c| c.map(|c| c != 0)).collect::<BooleanArray>()),
        DataType::Utf8 => Arc::new(decode_texts(codes, long)),
        DataType::Decimal256(..) => {
            let values: Decimal256Array = decode_texts(codes, long).iter().map(|it| i256::from_string(it?)).collect();
            Arc::new(values.with_data_type(data_type.clone()))
        }
        DataType::Null => new_null_array(data_type, codes.count()),
        other => unreachable!("a plan has no columns of type {other}"),
    }
}

fn decode_texts(codes: impl Iterator<Item = Option<i128>>, long: &LongTexts) -> StringArray {
    let mut texts = StringBuilder::new();
    codes.for_each(|code| match code {
        Some(code) => append_text(&mut texts, code, long),
        None => texts.append_null(),
    });
    texts.finish()
}

fn append_text(texts: &mut StringBuilder, code: i128, long: &LongTexts) {
    let packed = code.to_le_bytes();
    let bytes = long_text_number(code).map_or_else(|| &packed[..usize::from(packed[15])], |number| long.text(number));
    texts.append_value(std::str::from_utf8(bytes).expect("the code of a text"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn codes_of(array: &dyn Array) -> (Vec<i128>, LongTexts) {
        let (mut long, mut codes) = (LongTexts::default(), Vec::new());
        encode(array, &mut long, &mut codes);
        (codes, long)
    }

    proptest! {
        #[test]
        fn texts_have_equal_codes_exactly_if_they_are_equal(texts in prop::collection::vec("[ab\\x00ß]{0,18}", 0..20)) {
            let array = StringArray::from(texts.clone());
            let (codes, long) = codes_of(&array);
            for (a, one) in texts.iter().enumerate() {
                for (b, two) in texts.iter().enumerate() {
                    prop_assert_eq!(codes[a] == codes[b], one == two);
                }
            }
            let back = decode(&DataType::Utf8, codes.into_iter().map(Some), &long);
            prop_assert_eq!(back.as_string::<i32>(), &array);
        }

        #[test]
        fn doubles_are_ordered_as_their_codes(a in any::<f64>(), b in any::<f64>()) {
            prop_assume!(!a.is_nan() && !b.is_nan());
            prop_assert_eq!(a.partial_cmp(&b), Some(double_code(a).cmp(&double_code(b))));
            prop_assert_eq!(double_of(double_code(a)), a);
        }
    }

    #[test]
    fn there_is_one_zero_and_nan_comes_last() {
        assert_eq!(double_code(0.0), double_code(-0.0));
        assert!(double_code(-f64::NAN) > double_code(f64::INFINITY));
        assert_eq!(double_code(-f64::NAN), double_code(f64::NAN));
    }
}
