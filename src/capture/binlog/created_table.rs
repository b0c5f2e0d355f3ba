//! Finds in the text of `show create table` what servers list nowhere else: foreign keys that cascade, and columns that
//! only the log shows. Pure.
//!
//! Invariant: a table whose rows can change without the log showing it is recognised, whatever rights the user has.

use super::column_definition::{TableDefinition, referenced};
use super::statement::{Word, parts, within};
use crate::cascade::foreign_key::ForeignKey;
use crate::rows::column_conversion::DeclaredColumn;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreatedTable {
    pub definition: TableDefinition,
    pub foreign_keys: Vec<ForeignKey>,
    /// Its first columns, as far as the index has their whole values in ascending order.
    pub primary_key: Vec<String>,
}

/// `columns` are those that the server lists, `text` the words of `show create table`.
pub fn describe(columns: Vec<DeclaredColumn>, charset: Option<String>, text: &[Word]) -> CreatedTable {
    let start = text.iter().position(|word| *word == Word::Sign('(')).unwrap_or(text.len());
    let (listed, options) = within(&text[start..]).unwrap_or_default();
    let parts = parts(listed);
    let keyword = |part: &[Word], index: usize| part.get(index).map_or("", Word::keyword).to_owned();
    // A key part in parentheses is an expression, and MySQL makes a hidden column of it.
    let is_index = |part: &&&[Word]| {
        matches!(keyword(part, 0).as_str(), "key" | "index")
            || matches!(keyword(part, 1).as_str(), "key" | "index") && keyword(part, 0) != "primary"
    };
    let expressions = |part: &&[Word]| {
        let opens = |pair: &&[Word]| matches!(pair[0], Word::Sign('(' | ',')) && pair[1] == Word::Sign('(');
        part.windows(2).filter(opens).count()
    };
    // MariaDB keeps the hash of a unique key that is too long for an index in a hidden column.
    let is_hashed = |part: &&&[Word]| {
        keyword(part, 0) == "unique"
            && part.windows(2).any(|pair| pair[0].keyword() == "using" && pair[1].keyword() == "hash")
    };
    let of_indexes =
        parts.iter().filter(is_index).map(expressions).sum::<usize>() + parts.iter().filter(is_hashed).count();
    let ends = |part: &&&[Word]| {
        part.windows(2).any(|pair| pair[0].keyword() == "row" && pair[1].keyword() == "end")
            && !matches!(keyword(part, 0).as_str(), "period" | "primary" | "unique" | "key")
    };
    let named_end = parts.iter().find(ends).and_then(|part| {
        let name = part.first()?.name()?;
        columns.iter().position(|column| column.name == name)
    });
    let has_history = options.windows(3).any(|words| {
        words[0].keyword() == "with" && words[1].keyword() == "system" && words[2].keyword() == "versioning"
    });
    let (hidden, row_end) = match named_end {
        _ if !has_history => (of_indexes, None),
        Some(end) => (of_indexes, Some(end as u16)),
        // Start and end of each row follow the columns.
        None => (2 + of_indexes, Some(columns.len() as u16 + 1)),
    };
    let mut definition = TableDefinition { columns, charset, hidden: hidden as u16, row_end };
    definition.refer_to(&referenced(listed, options));
    let foreign_keys = parts.iter().filter_map(|part| ForeignKey::parse(part)).collect();
    CreatedTable {
        definition,
        foreign_keys,
        primary_key: parts.iter().find_map(|part| primary_key(part)).unwrap_or_default(),
    }
}

fn primary_key(entry: &[Word]) -> Option<Vec<String>> {
    let [primary, key, rest @ ..] = entry else { return None };
    let (columns, _) = within(rest).filter(|_| primary.keyword() == "primary" && key.keyword() == "key")?;
    let name = |column: &[Word]| if let [name] = column { name.name().map(str::to_owned) } else { None };
    Some(parts(columns).into_iter().map_while(name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::binlog::statement::words;

    fn described(body: &str) -> CreatedTable {
        let column = |name: &str| DeclaredColumn { name: name.into(), ..DeclaredColumn::default() };
        let columns = ["id", "ended"].map(column).to_vec();
        describe(columns, None, &words(&format!("CREATE TABLE `orders` (\n  `id` int(11) NOT NULL,\n{body}")))
    }

    #[test]
    fn foreign_keys_that_cascade_are_named() {
        let found = described(
            "  PRIMARY KEY (`id`),\n  CONSTRAINT `plain` FOREIGN KEY (`a`) REFERENCES `b` (`id`),\n  CONSTRAINT `fk_buyer` FOREIGN KEY \
             (`a`) REFERENCES `b` (`id`) ON DELETE CASCADE ON UPDATE NO ACTION,\n  CONSTRAINT `c` FOREIGN KEY (`d`) REFERENCES `e` \
             (`id`) ON DELETE SET NULL\n) ENGINE=InnoDB",
        );
        assert_eq!(
            found.foreign_keys.iter().filter(|key| key.acts()).map(|key| &key.name).collect::<Vec<_>>(),
            ["fk_buyer", "c"]
        );
    }

    #[test]
    fn columns_that_only_the_log_shows_are_counted() {
        let hidden = |body: &str| {
            let definition = described(body).definition;
            (definition.hidden, definition.row_end)
        };
        assert_eq!(
            hidden("  `ended` int,\n  KEY `k` (`id`),\n  KEY `l` (`id`,(lower(`a`)),(`b` + 1))\n) ENGINE=InnoDB"),
            (2, None)
        );
        assert_eq!(hidden("  UNIQUE KEY `u` (`note`) USING HASH\n) ENGINE=InnoDB"), (1, None));
        assert_eq!(hidden("  `ended` int DEFAULT (uuid())\n) ENGINE=InnoDB"), (0, None));
        assert_eq!(hidden("  PRIMARY KEY (`id`)\n) ENGINE=InnoDB WITH SYSTEM VERSIONING"), (2, Some(3)));
        let named = "  `ended` timestamp(6) GENERATED ALWAYS AS ROW END INVISIBLE,\n  PERIOD FOR SYSTEM_TIME (`started`, `ended`)\n) \
            ENGINE=InnoDB WITH SYSTEM VERSIONING PARTITION BY SYSTEM_TIME (PARTITION p0 HISTORY ENGINE = InnoDB)";
        assert_eq!(hidden(named), (0, Some(1)));
    }
}
