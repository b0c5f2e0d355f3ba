//! Looks at the first rows of a CSV file for what may be meant otherwise, though it can be read. Pure.
//!
//! Invariant: nothing is changed or refused for it. The user is told, and decides.

use std::collections::HashMap;

use holdfast_gate::parse::file_form::{FileForm, records};
use holdfast_model::column_name::assign_names;
use holdfast_model::schema::{Column, ColumnType, Table};
use icu_normalizer::ComposingNormalizerBorrowed;

const MOST_ROWS: usize = 1_000;
/// Spreadsheets keep so many digits of a number.
const EXACT_DIGITS: usize = 15;
/// Fewer ids may end in zeros by chance.
const TELLING_IDS: usize = 3;

pub struct FirstInputRows<'t> {
    /// The table's columns that the file has, each with its values.
    columns: Vec<(&'t Column, Vec<String>)>,
    table: &'t Table,
}

impl<'t> FirstInputRows<'t> {
    pub fn read(form: &FileForm, head: &[u8], table: &'t Table) -> Option<Self> {
        let (text, ..) = form.encoding.decode(head);
        let places = assign_names(&table.columns, &form.names).ok()?;
        let rows: Vec<_> = records(text.get(form.header_at..)?, form.separator).skip(1).take(MOST_ROWS).collect();
        let values = |at: usize| rows.iter().map(|(_, row)| row.get(at).unwrap_or_default().to_owned()).collect();
        let columns = table.columns.iter().zip(places).filter_map(|(column, at)| Some((column, values(at?)))).collect();
        Some(Self { columns, table })
    }

    /// What the user should look at.
    pub fn doubts(&self) -> Vec<String> {
        let rounded = self.rounded_ids().map(|column| {
            format!(
                "all long numbers in '{column}' end in zeros after {EXACT_DIGITS} digits, as if a spreadsheet had rounded them; if so, \
                 load the file as it was exported"
            )
        });
        let alike = self.columns.iter().filter_map(|(column, values)| {
            let [one, other] = self.is_grouped(column).then(|| alike(values)).flatten()?;
            Some(format!("'{one}' and '{other}' in '{}' count as two: texts are taken exactly", column.name))
        });
        rounded.into_iter().chain(alike).collect()
    }

    fn rounded_ids(&self) -> Option<&'t str> {
        let is_long = |value: &&str| value.len() > EXACT_DIGITS && value.bytes().all(|byte| byte.is_ascii_digit());
        let is_rounded = |value: &str| value[EXACT_DIGITS..].bytes().all(|byte| byte == b'0');
        let holds_ids =
            |column: &Column| column.kind == ColumnType::Int || (column.kind == ColumnType::Text && !column.nullable);
        let found = self.columns.iter().filter(|(column, _)| holds_ids(column)).find(|(_, values)| {
            let long: Vec<_> = values.iter().map(|value| value.trim()).filter(is_long).collect();
            long.len() >= TELLING_IDS && long.into_iter().all(is_rounded)
        });
        found.map(|(column, _)| column.name.as_str())
    }

    /// Texts of a key alone name rows. Others are what rows are counted by.
    fn is_grouped(&self, column: &Column) -> bool {
        let table = self.table;
        let names_rows = table.key.iter().any(|at| *at != table.partition_by && table.columns[*at].name == column.name);
        column.kind == ColumnType::Text && !names_rows
    }
}

/// Two texts that differ only by case, by spaces round them, or by how their accents are composed.
fn alike(values: &[String]) -> Option<[&str; 2]> {
    let mut known: HashMap<String, &str> = HashMap::new();
    values.iter().find_map(|value| {
        let first = *known
            .entry(ComposingNormalizerBorrowed::new_nfc().normalize(value.trim()).to_lowercase())
            .or_insert(value);
        (first != value.as_str()).then_some([first, value])
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_gate::parse::file_form::{FileHead, KnownForms};
    use holdfast_model::schema::TableConfig;

    fn doubts(text: &str) -> Vec<String> {
        let config: TableConfig = toml::from_str(
            "name = 'orders'\nkey = ['id']\npartition_by = 'shop'\ntime = 'paid_at'\n\
             columns = { id = 'text', shop = 'text', paid_at = 'timestamp', status = 'text' }",
        )
        .expect("a table");
        let table = Table::new(&config).expect("a consistent table");
        let head = FileHead { bytes: text.as_bytes(), is_whole: true };
        let form = FileForm::find(head, &table, &KnownForms::default());
        FirstInputRows::read(&form, text.as_bytes(), &table).expect("its columns are there").doubts()
    }

    #[test]
    fn texts_whose_accents_are_composed_differently_are_alike() {
        assert!(alike(&["caf\u{e9}".into(), "cafe\u{301}".into()]).is_some());
        assert!(alike(&["caf\u{e9}".into(), "cafe".into()]).is_none());
    }

    #[test]
    fn texts_that_may_be_meant_alike_are_named() {
        let rows = |shop: &str, status: &str| format!("id,shop,paid_at,status\na,Alpha,,paid\nA,{shop},,{status}\n");
        assert_eq!(doubts(&rows("Beta", "refunded")), [""; 0]);
        assert_eq!(
            doubts(&rows("Alpha ", "paid")),
            ["'Alpha' and 'Alpha ' in 'shop' count as two: texts are taken exactly"]
        );
        assert_eq!(
            doubts(&rows("Beta", "PAID")),
            ["'paid' and 'PAID' in 'status' count as two: texts are taken exactly"]
        );
    }

    #[test]
    fn ids_that_a_spreadsheet_has_rounded_are_named() {
        let rows = |last: &str| {
            format!("id,shop,paid_at\n123456789012345000,a,\n223456789012345000,a,\n323456789012345{last},a,\n")
        };
        assert!(doubts(&rows("000"))[0].contains("all long numbers in 'id' end in zeros"));
        assert_eq!(doubts(&rows("678")), [""; 0]);
    }
}
