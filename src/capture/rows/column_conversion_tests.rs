use super::*;

fn conversion(sql_type: &str, charset: Option<&str>) -> ColumnConversion {
    ColumnConversion::of(&DeclaredColumn {
        name: "a".into(),
        sql_type: sql_type.into(),
        charset: charset.map(str::to_owned),
        rules: None,
    })
}

#[test]
fn column_types_are_parsed() {
    for (sql_type, expected) in [
        ("int(10) unsigned", ColumnConversion::Int { unsigned: true }),
        ("bigint(20)", ColumnConversion::Int { unsigned: false }),
        ("decimal(12,2)", ColumnConversion::Decimal),
        ("double unsigned", ColumnConversion::Double),
        ("enum('a','it''s',' unsigned')", ColumnConversion::Enum(vec!["a".into(), "it's".into(), " unsigned".into()])),
        (r"enum('a\\b','c\nd','e ')", ColumnConversion::Enum(vec![r"a\b".into(), "c\nd".into(), "e".into()])),
        ("set('x','y')", ColumnConversion::Set(vec!["x".into(), "y".into()])),
        ("timestamp(6)", ColumnConversion::Timestamp),
        ("year(4)", ColumnConversion::Year),
    ] {
        assert_eq!(conversion(sql_type, None), expected, "{sql_type}");
    }
    assert_eq!(conversion("varchar(20)", Some("utf8mb4")), ColumnConversion::Utf8);
    assert_eq!(conversion("longtext", Some("latin1")), ColumnConversion::Latin1);
    for refused in ["json", "blob", "geometry", "uuid", "enum('a"] {
        assert!(matches!(conversion(refused, None), ColumnConversion::Other(_)), "{refused}");
    }
    assert!(matches!(conversion("text", Some("klingon")), ColumnConversion::Other(_)));
    assert_eq!(conversion("binary(16)", None), ColumnConversion::Binary { length: Some(16) });
}

#[test]
fn numbers_are_converted_exactly_or_refused() {
    let (signed, unsigned) = (ColumnConversion::Int { unsigned: false }, ColumnConversion::Int { unsigned: true });
    let raw = |value, bytes| SourceCell::Raw { value, bytes };
    assert_eq!((int(raw(0xff, 1), &signed), int(raw(0xff, 1), &unsigned)), (Ok(-1), Ok(255)));
    assert_eq!((int(raw(0x80_0000, 3), &signed), int(raw(u64::MAX, 8), &signed)), (Ok(-8_388_608), Ok(-1)));
    assert!(matches!(int(raw(u64::MAX, 8), &unsigned), Err(FitError::Range(_))));
    assert_eq!(int(raw(1, 1), &ColumnConversion::Utf8), Err(FitError::Form));
    let cents = SourceCell::Decimal { unscaled: 1_250, scale: 2 };
    assert_eq!(decimal(cents, &ColumnConversion::Decimal, 12, 4), Ok(125_000));
    assert_eq!(decimal(cents, &ColumnConversion::Decimal, 12, 1), Ok(125));
    assert!(matches!(decimal(cents, &ColumnConversion::Decimal, 12, 0), Err(FitError::TooFine(_))));
    assert!(matches!(decimal(cents, &ColumnConversion::Decimal, 3, 2), Err(FitError::Range(_))));
    assert_eq!(decimal(raw(0xff, 1), &signed, 5, 2), Ok(-100));
}

#[test]
fn texts_are_converted_to_utf8() {
    let read = |cell, conversion: &ColumnConversion| {
        let mut to = Vec::new();
        text(cell, conversion, &mut to).map(|()| String::from_utf8(to).expect("UTF-8"))
    };
    assert_eq!(read(SourceCell::Bytes(b"gr\xf6\xdfe \x80"), &ColumnConversion::Latin1), Ok("größe €".into()));
    assert_eq!(read(SourceCell::Bytes("größe 🛒".as_bytes()), &ColumnConversion::Utf8), Ok("größe 🛒".into()));
    assert_eq!(read(SourceCell::Bytes(b"\xff"), &ColumnConversion::Utf8), Err(FitError::NotText));
    let chinese = |charset| conversion("varchar(20)", Some(charset));
    assert_eq!(read(SourceCell::Bytes(b"\xb6\xa9\xb5\xa5"), &chinese("gbk")), Ok("订单".into()));
    assert_eq!(read(SourceCell::Bytes(b"\xb6\xa9\xb5\xa5"), &chinese("gb2312")), Ok("订单".into()));
    assert_eq!(read(SourceCell::Bytes(b"\xff\xff"), &chinese("gbk")), Err(FitError::NotText));
    let labels = vec!["a".to_owned(), "b".to_owned(), "c".to_owned()];
    let (choice, set) = (ColumnConversion::Enum(labels.clone()), ColumnConversion::Set(labels));
    assert_eq!(
        (read(SourceCell::Label(2), &choice), read(SourceCell::Label(0), &choice)),
        (Ok("b".into()), Ok(String::new()))
    );
    assert_eq!(read(SourceCell::Label(4), &choice), Err(FitError::NoSuchLabel(4)));
    assert_eq!(
        (read(SourceCell::Bits(5), &set), read(SourceCell::Bits(0), &set)),
        (Ok("a,c".into()), Ok(String::new()))
    );
    assert_eq!(read(SourceCell::Bits(8), &set), Err(FitError::NoSuchLabel(4)));
    let time = SourceCell::Time { negative: true, hours: 838, minutes: 59, seconds: 8, micros: 5 };
    assert_eq!(read(time, &ColumnConversion::Time), Ok("-838:59:08.000005".into()));
}

#[test]
fn bytes_become_digits_and_sixteen_of_them_a_uuid() {
    let read = |bytes: &[u8], sql_type: &str| {
        let mut to = Vec::new();
        text(SourceCell::Bytes(bytes), &conversion(sql_type, None), &mut to).expect("it fits");
        String::from_utf8(to).expect("UTF-8")
    };
    let uuid = 0x1234_5678_9abc_def0_0123_4567_89ab_cd00_u128.to_be_bytes();
    assert_eq!(read(&uuid, "binary(16)"), "12345678-9abc-def0-0123-456789abcd00");
    assert_eq!(read(&uuid[..15], "binary(16)"), "12345678-9abc-def0-0123-456789abcd00", "the log leaves zeros out");
    assert_eq!((read(&[1, 0xff], "varbinary(20)"), read(&[1], "binary(3)")), ("01ff".into(), "010000".into()));
}

#[test]
fn unix_times_are_told_by_their_size() {
    let read = |value: i64| timestamp(SourceCell::Int(value), &ColumnConversion::Int { unsigned: false }, Tz::UTC);
    let micros = 1_782_907_200_000_000;
    assert_eq!(
        (read(1_782_907_200), read(1_782_907_200_000), read(micros)),
        (Ok(Some(micros)), Ok(Some(micros)), Ok(Some(micros)))
    );
    assert_eq!(read(0), Ok(None), "not paid yet");
    assert!(matches!(read(i64::MAX), Err(FitError::Range(_))));
}

#[test]
fn times_are_converted_to_utc() {
    let civil = Civil { year: 2_026, month: 7, day: 1, hour: 12, minute: 0, second: 0, micros: 5 };
    let read = |civil, conversion: &ColumnConversion, zone| {
        timestamp(SourceCell::DateTime(civil), conversion, zone).map(|value| value.expect("a time"))
    };
    let utc = read(civil, &ColumnConversion::DateTime, Tz::UTC).expect("it exists");
    assert_eq!(utc, 1_782_907_200_000_005);
    assert_eq!(read(civil, &ColumnConversion::DateTime, Tz::Europe__Berlin), Ok(utc - 2 * 3_600_000_000));
    assert_eq!(read(civil, &ColumnConversion::Timestamp, Tz::Europe__Berlin), Ok(utc), "a timestamp is in UTC already");
    // 02:30 comes twice on the last Sunday of October, and never on that of March.
    let night = |month, day| Civil { year: 2_026, month, day, hour: 2, minute: 30, ..Civil::default() };
    let utc_of = |civil| read(civil, &ColumnConversion::DateTime, Tz::UTC).expect("it exists");
    assert_eq!(
        read(night(10, 25), &ColumnConversion::DateTime, Tz::Europe__Berlin),
        Ok(utc_of(night(10, 25)) - 2 * 3_600_000_000)
    );
    assert_eq!(
        read(night(3, 29), &ColumnConversion::DateTime, Tz::Europe__Berlin),
        Ok(utc_of(night(3, 29)) - 3_600_000_000)
    );
    assert_eq!(timestamp(SourceCell::DateTime(Civil::default()), &ColumnConversion::DateTime, Tz::UTC), Ok(None));
    assert_eq!(timestamp(SourceCell::Instant(0), &ColumnConversion::Timestamp, Tz::UTC), Ok(None));
    assert_eq!(date(SourceCell::Date(Civil::default())), Ok(None));
    let partly = Civil { year: 2_026, month: 0, day: 3, ..Civil::default() };
    assert!(matches!(date(SourceCell::Date(partly)), Err(FitError::NoSuchDay(_))));
    let day = Civil { year: 1_970, month: 1, day: 2, ..Civil::default() };
    assert_eq!(date(SourceCell::Date(day)), Ok(Some(1)));
}
