//! Translates the calls of functions that are written otherwise in holdfast's SQL, or mean something else there. Pure.
//!
//! Invariant: a call keeps MySQL's meaning, or is refused.

use holdfast_model::schema::is_plain_name;

use super::error::ClientError;
use super::translation::{COMPARISONS, Translator, identifier, quoted};
use super::tree::{SqlLiteral, Syntax, SyntaxPart, items};

/// What a call with so many arguments becomes.
fn equivalent(name: &str, arguments: usize) -> Option<&'static str> {
    Some(match (name, arguments) {
        ("now" | "sysdate" | "current_timestamp" | "localtime" | "localtimestamp", 0 | 1) => "now()",
        ("current_date", 0) => "current_date",
        ("utc_date", 0) => "date(now() at time zone 'UTC')",
        ("curtime", 0) => "date_format(now(), '%T')",
        ("time", 1) => "date_format($1, '%T')",
        ("timestamp", 1) => "cast($1 as timestamp)",
        ("unix_timestamp", 0) => "unix_timestamp(now())",
        ("from_unixtime", 2) => "date_format(from_unixtime($1), $2)",
        ("time_to_sec", 1) => "time_to_sec(substring_index(mysql_text($1), ' ', -1))",
        ("time_format", 2) => "time_format(substring_index(mysql_text($1), ' ', -1), $2)",
        ("dayofweek", 1) => "(extract(dow from $1) + 1)",
        ("weekday", 1) => "(extract(isodow from $1) - 1)",
        ("week", 1) => "mysql_week($1, 0)",
        ("week", 2) => "mysql_week($1, $2)",
        ("yearweek", 1) => "mysql_yearweek($1, 0)",
        ("yearweek", 2) => "mysql_yearweek($1, $2)",
        ("adddate", 2) => "($1 + interval ($2) day)",
        ("subdate", 2) => "($1 - interval ($2) day)",
        ("upper", 1) => "ucase($1)",
        ("lower", 1) => "lcase($1)",
        ("length", 1) => "octet_length($1)",
        ("char", 1) => "chr($1)",
        ("space", 1) => "repeat(' ', $1)",
        ("position", 2) => "locate($1, $2)",
        ("left", 2) => "left(mysql_text($1), mysql_greatest($2, 0))",
        ("right", 2) => "right(mysql_text($1), mysql_greatest($2, 0))",
        ("substring" | "substr" | "mid", 2) => "mysql_substring(mysql_text($1), $2)",
        ("substring" | "substr" | "mid", 3) => "substr(mysql_substring(mysql_text($1), $2), 1, $3)",
        ("isnull", 1) => "(($1) is null)",
        ("log", 1) => "ln($1)",
        _ => return None,
    })
}

/// Some functions have words between their arguments.
fn arguments_of<'p, 'a>(name: &str, parts: &'p [SyntaxPart<'a>]) -> Vec<&'p [SyntaxPart<'a>]> {
    let separators: &[&str] = match name {
        "substring" | "substr" | "extract" | "trim" => &[",", "from", "for"],
        "cast" => &["as"],
        "convert" => &[",", "using"],
        "position" => &["in"],
        _ => return items(parts).collect(),
    };
    parts.split(|part| part.is_any(separators)).collect()
}

fn is_condition(parts: &[SyntaxPart<'_>]) -> bool {
    let is_test =
        |part: &SyntaxPart<'_>| part.is_any(&COMPARISONS) || part.is_any(&["is", "in", "like", "and", "or", "not"]);
    parts.iter().any(is_test)
}

impl Translator<'_> {
    /// Writes the template with the arguments for `$1`, `$2`, ….
    pub fn template(&mut self, at: usize, template: &str, arguments: &[&[SyntaxPart<'_>]]) -> Result<(), ClientError> {
        for (index, mut piece) in template.split('$').enumerate() {
            if index > 0 {
                self.expression(arguments[usize::from(piece.as_bytes()[0] - b'1')])?;
                piece = &piece[1..];
            }
            if !piece.trim().is_empty() {
                self.push(at, piece.trim())?;
            }
        }
        Ok(())
    }

    pub fn call(&mut self, at: usize, written: &str, parts: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        let name = written.to_ascii_lowercase();
        if let Some(value) = self.session.function(&name).filter(|_| parts.is_empty()) {
            self.reads_session = true;
            return self.literal(at, &value);
        }
        let arguments = arguments_of(&name, parts);
        let has_other_clocks = self.session.other_clocks.is_some();
        match (name.as_str(), arguments.as_slice()) {
            ("cast" | "convert", [value, kind]) => self.cast(at, value, kind),
            ("adddate", [_, [SyntaxPart { syntax: Syntax::Interval(..), .. }]]) => {
                self.template(at, "($1 + $2)", &arguments)
            }
            ("subdate", [_, [SyntaxPart { syntax: Syntax::Interval(..), .. }]]) => {
                self.template(at, "($1 - $2)", &arguments)
            }
            ("timestampadd", [[_], _, _]) => self.template(at, "($3 + interval ($2) $1)", &arguments),
            ("timestampdiff", [[SyntaxPart { syntax: Syntax::Word(unit), .. }], _, _]) if is_plain_name(unit) => {
                self.template(at, &format!("timestampdiff('{unit}', $2, $3)"), &arguments)
            }
            ("extract", [[unit], _]) if unit.is("week") => self.template(at, "mysql_week($2, 0)", &arguments),
            ("extract", [[unit], _]) if unit.is("year_month") => {
                self.template(at, "cast(date_format($2, '%Y%m') as int)", &arguments)
            }
            ("extract", [_, _]) => self.template(at, "extract($1 from $2)", &arguments),
            ("trim", [what, text]) => self.trim(at, what, text),
            ("sum" | "avg", [value]) if is_condition(value) => {
                self.template(at, &format!("{name}(cast($1 as int))"), &arguments)
            }
            ("greatest" | "least", _) => self.template(at, &format!("mysql_{name}($1)"), &[parts]),
            ("concat" | "concat_ws", _) => self.concat(at, &name, parts),
            ("utc_timestamp", _) => self.in_session_zone(at, "now() at time zone 'UTC'", &[]),
            ("str_to_date", [[text], [pattern]])
                if self.value(text)?.is_some()
                    && pattern.text().is_some_and(|it| it.contains(['T', 'H', 'h', 'k'])) =>
            {
                self.in_session_zone(at, "str_to_date($1, $2)", &arguments)
            }
            ("convert_tz", _) if has_other_clocks => {
                self.refuse(at, "convert_tz needs the cluster's time zone: set time_zone = default")
            }
            ("convert_tz", [time, [from], [to]]) => self.convert_tz(at, time, [from, to]),
            _ => match equivalent(&name, arguments.len()) {
                Some(template) => self.template(at, template, &arguments),
                None => {
                    self.push(at, if is_plain_name(&name) { name.clone() } else { identifier(&name) } + "(")?;
                    self.clauses(parts, false)?;
                    self.push(parts.last().map_or(at, |last| last.end), ")")
                }
            },
        }
    }

    fn cast(&mut self, at: usize, value: &[SyntaxPart<'_>], kind: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        let (name, size) = match kind.first().map(|first| &first.syntax) {
            Some(Syntax::Word(name)) => (*name, &[][..]),
            Some(Syntax::Call(name, size)) => (*name, &size[..]),
            _ => return self.refuse(at, "a cast needs a type"),
        };
        let template = match (name.to_ascii_lowercase().as_str(), size) {
            ("signed" | "unsigned", _) => "cast($1 as int)",
            ("char" | "nchar" | "binary" | "utf8" | "utf8mb3" | "utf8mb4", []) => "mysql_text($1)",
            ("char" | "nchar", _) => "left(mysql_text($1), $3)",
            ("datetime", _) => "cast($1 as timestamp)",
            ("time", _) => "date_format($1, '%T')",
            ("float" | "real", _) => "cast($1 as double)",
            ("decimal", []) => "cast($1 as decimal(10, 0))",
            _ => "cast($1 as $2)",
        };
        self.template(at, template, &[value, kind, size])
    }

    fn trim(&mut self, at: usize, what: &[SyntaxPart<'_>], text: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        let both = "mysql_rtrim(mysql_ltrim($1, $2), $2)";
        let (template, what) = match what {
            [side, what @ ..] if side.is("leading") => ("mysql_ltrim($1, $2)", what),
            [side, what @ ..] if side.is("trailing") => ("mysql_rtrim($1, $2)", what),
            [side, what @ ..] if side.is("both") => (both, what),
            _ => (both, what),
        };
        self.template(at, &template.replace("$2", if what.is_empty() { "' '" } else { "$2" }), &[text, what])
    }

    fn concat(&mut self, at: usize, name: &str, parts: &[SyntaxPart<'_>]) -> Result<(), ClientError> {
        self.push(at, format!("{name}("))?;
        self.list(parts, |translator, item| translator.template(at, "mysql_text($1)", &[item]))?;
        self.push(at, ")")
    }

    /// The template gives what clocks show, and the session's are meant.
    fn in_session_zone(
        &mut self,
        at: usize,
        template: &str,
        arguments: &[&[SyntaxPart<'_>]],
    ) -> Result<(), ClientError> {
        let template = match &self.session.other_clocks {
            Some(own) => format!("convert_tz({template}, '{}', '{}')", own.name(), self.session.facts.calendar.name()),
            None => format!("({template})"),
        };
        self.template(at, &template, arguments)
    }

    fn convert_tz(
        &mut self,
        at: usize,
        time: &[SyntaxPart<'_>],
        zones: [&SyntaxPart<'_>; 2],
    ) -> Result<(), ClientError> {
        self.template(at, "convert_tz($1", &[time])?;
        for zone in zones {
            self.push(zone.at, ",")?;
            match self.value(zone)? {
                Some(SqlLiteral::Text(name)) if name.eq_ignore_ascii_case("system") => {
                    self.push(zone.at, quoted(self.session.facts.calendar.name(), "'"))?
                }
                _ => self.part(zone)?,
            }
        }
        self.push(at, ")")
    }
}
