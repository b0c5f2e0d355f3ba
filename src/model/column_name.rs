//! Decides which column a name in a file's header or in a database means.
//!
//! Invariant: a name means one column, and a column has one name; where several would do, that is an error that names them. How names
//! are matched never changes what stored data means.

use thiserror::Error;

use super::schema::Column;

/// How well a name fits a column. The better one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameFit {
    /// But for case, surrounding spaces, and inner spaces where the other has underscores.
    Loose,
    /// The column's name, or one of its `from`, letter by letter.
    Exact,
}

/// Why names cannot be assigned to columns.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ColumnNameError {
    #[error("'{first}' and '{second}' both mean the column '{column}'; rename or remove one of them")]
    TwoNames { column: String, first: String, second: String },
    #[error("'{name}' may mean the column '{first}' or '{second}'; write it as the column is written")]
    TwoColumns { name: String, first: String, second: String },
}

impl Column {
    /// Whether a header or a database's column name means this column.
    pub fn fits(&self, name: &str) -> Option<NameFit> {
        let names = || self.names().filter(|_| !self.dropped);
        if names().any(|known| known == name) {
            return Some(NameFit::Exact);
        }
        names().any(|known| loose(known).eq(loose(name))).then_some(NameFit::Loose)
    }
}

/// The characters that count where a name is matched loosely.
fn loose(name: &str) -> impl Iterator<Item = char> {
    let is_gap = |c: char| c == '_' || c.is_whitespace();
    let name = name.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    let mut was_gap = false;
    name.chars().flat_map(char::to_lowercase).filter_map(move |c| {
        let repeats = std::mem::replace(&mut was_gap, is_gap(c)) && is_gap(c) && c != '_';
        (!repeats).then_some(if is_gap(c) { '_' } else { c })
    })
}

/// For each column, the index of its name in `names`; `None`: there is none. Names that mean no column are left over.
pub fn assign_names<S: AsRef<str>>(columns: &[Column], names: &[S]) -> Result<Vec<Option<usize>>, ColumnNameError> {
    let mut found: Vec<Option<(NameFit, usize)>> = vec![None; columns.len()];
    for (index, name) in names.iter().map(AsRef::as_ref).enumerate() {
        let fits = || columns.iter().enumerate().filter_map(|(at, column)| Some((column.fits(name)?, at)));
        let Some(best) = fits().map(|(fit, _)| fit).max() else { continue };
        let mut meant = fits().filter(|(fit, _)| *fit == best).map(|(_, at)| at);
        let column = meant.next().expect("the best one is among them");
        if let Some(other) = meant.next() {
            let [first, second] = [column, other].map(|at| columns[at].name.clone());
            return Err(ColumnNameError::TwoColumns { name: name.to_owned(), first, second });
        }
        match found[column] {
            Some((fit, _)) if fit > best => {}
            Some((fit, before)) if fit == best => {
                return Err(ColumnNameError::TwoNames {
                    column: columns[column].name.clone(),
                    first: names[before].as_ref().to_owned(),
                    second: name.to_owned(),
                });
            }
            _ => found[column] = Some((best, index)),
        }
    }
    Ok(found.into_iter().map(|found| found.map(|(_, index)| index)).collect())
}

/// The words of a name in lower case, those of `camelCase` apart.
pub fn words(name: &str) -> Vec<String> {
    let (mut words, mut was_lower) = (vec![String::new()], false);
    for c in name.chars() {
        if !c.is_alphanumeric() || c.is_uppercase() && was_lower {
            words.push(String::new());
        }
        if c.is_alphanumeric() {
            words.last_mut().expect("there is always one").extend(c.to_lowercase());
        }
        was_lower = c.is_lowercase();
    }
    words.retain(|word| !word.is_empty());
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::ColumnType;

    fn columns(named: &[(&str, &[&str])]) -> Vec<Column> {
        let column = |(name, from): &(&str, &[&str])| Column {
            first_type: None,
            added: false,
            dropped: false,
            inherited: false,
            was: None,
            name: (*name).to_owned(),
            from: from.iter().map(|name| (*name).to_owned()).collect(),
            kind: ColumnType::Text,
            nullable: true,
        };
        named.iter().map(column).collect()
    }

    #[test]
    fn a_column_is_found_by_its_name_in_any_case_with_spaces_and_by_its_other_names() {
        let columns = columns(&[("paid_at", &[]), ("amount", &["Total", "合计"]), ("order_id", &[]), ("note", &[])]);
        for names in
            [["paid_at", "Total", "order_id"], ["Paid at", "total ", "ORDER_ID"], [" Paid  At", "合计", "Order Id"]]
        {
            assert_eq!(assign_names(&columns, &names), Ok(vec![Some(0), Some(1), Some(2), None]), "{names:?}");
        }
        assert_eq!(assign_names(&columns, &["paidat", "Totals", "order"]), Ok(vec![None; 4]));
    }

    #[test]
    fn an_exact_name_wins_over_a_loose_one_and_two_equal_ones_are_an_error_that_names_both() {
        let columns = columns(&[("amount", &["Total"]), ("total", &[])]);
        assert_eq!(assign_names(&columns, &["Amount", "Total", "total"]), Ok(vec![Some(1), Some(2)]));
        let two = |first: &str, second: &str| {
            Err(ColumnNameError::TwoNames { column: "amount".into(), first: first.into(), second: second.into() })
        };
        assert_eq!(assign_names(&columns, &["Amount", "AMOUNT"]), two("Amount", "AMOUNT"));
        assert_eq!(assign_names(&columns, &["amount", "x", "Total"]), two("amount", "Total"));
        let which =
            ColumnNameError::TwoColumns { name: "TOTAL".into(), first: "amount".into(), second: "total".into() };
        assert_eq!(assign_names(&columns, &["TOTAL"]), Err(which));
    }
}
