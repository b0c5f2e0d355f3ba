//! "Did you mean …?": suggests known names for an unknown one.
//!
//! Invariant: there are few suggestions, the most similar first.

const MAX_SUGGESTIONS: usize = 5;

/// Names listed in a message. The others are counted.
const MAX_LISTED: usize = 30;

/// The known names that are most similar to `name`; if none is similar, the first known ones.
pub fn nearest<'a>(name: &str, known: impl Iterator<Item = &'a str> + Clone) -> Vec<&'a str> {
    let similar = similar(name, known.clone());
    if similar.is_empty() { known.take(MAX_SUGGESTIONS).collect() } else { similar }
}

/// The known names that may have been meant.
pub fn similar<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let wanted = name.to_ascii_lowercase();
    let mut ranked: Vec<(usize, &str)> = known.map(|one| (distance(&wanted, &one.to_ascii_lowercase()), one)).collect();
    ranked.sort();
    ranked.retain(|(distance, one)| *distance <= one.len().max(wanted.len()) / 3 + 1);
    ranked.into_iter().map(|(_, one)| one).take(MAX_SUGGESTIONS).collect()
}

/// The end of a message about an unknown name: the one that was probably meant, and all that there are.
pub fn advice<'a>(name: &str, known: impl Iterator<Item = &'a str> + Clone) -> String {
    let known = known.filter(|name| !super::schema::is_hidden_field(name));
    let meant = similar(name, known.clone()).first().map(|one| format!("; did you mean '{one}'?")).unwrap_or_default();
    let listed: Vec<&str> = known.clone().take(MAX_LISTED).collect();
    if listed.is_empty() {
        return meant;
    }
    let more = match known.count() - listed.len() {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let there = if meant.is_empty() { "; there are" } else { " There are" };
    format!("{meant}{there} {}{more}", listed.join(", "))
}

/// The edit distance (Levenshtein). Only the start of long names counts.
fn distance(a: &str, b: &str) -> usize {
    let (a, b): (Vec<char>, Vec<char>) = (a.chars().take(64).collect(), b.chars().take(64).collect());
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, one) in a.iter().enumerate() {
        let mut corner = row[0];
        row[0] = i + 1;
        for (j, two) in b.iter().enumerate() {
            let replaced = corner + usize::from(one != two);
            corner = row[j + 1];
            row[j + 1] = replaced.min(row[j] + 1).min(corner + 1);
        }
    }
    row[b.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_names_come_first_and_all_if_none_is_similar() {
        let known = ["gmv_hour", "gmv_day", "flights_hour"];
        assert_eq!(nearest("gmv_hours", known.into_iter()), ["gmv_hour"]);
        assert_eq!(nearest("GMV_dya", known.into_iter()), ["gmv_day"]);
        assert_eq!(nearest("x", known.into_iter()), known);
        assert_eq!((distance("kitten", "sitting"), distance("", "abc")), (3, 3));
    }

    #[test]
    fn advice_names_what_was_probably_meant_and_what_there_is() {
        let known = ["channel", "gmv"];
        let advice = |name: &str| advice(name, known.into_iter());
        assert_eq!(advice("chanel"), "; did you mean 'channel'? There are channel, gmv");
        assert_eq!(advice("something_else"), "; there are channel, gmv");
        let many: Vec<String> = (100..150).map(|number| format!("column_{number}")).collect();
        let advice = super::advice("x", many.iter().map(String::as_str));
        assert!(advice.ends_with("column_129 and 20 more"), "{advice}");
        assert_eq!(super::advice("x", std::iter::empty()), "");
    }
}
