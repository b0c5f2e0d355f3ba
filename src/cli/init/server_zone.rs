//! Compares the zone in which holdfast cuts days with that of the database's own sessions. Pure.
//!
//! Invariant: a report is run in holdfast's zone. Whoever runs it by hand in another one is told so.

use holdfast_model::window::Calendar;

const MINUTE_US: i64 = 60_000_000;
const HALF_YEAR_US: i64 = 182 * 24 * 60 * MINUTE_US;

#[derive(Debug, Clone, Copy)]
pub struct ServerZone {
    /// Of a session that names none, now.
    pub offset_minutes: i64,
    /// MySQL knows them only once its tables of zones are loaded.
    pub knows_names: bool,
}

/// Such as `+08:00`.
pub fn offset_text(minutes: i64) -> String {
    format!("{}{:02}:{:02}", if minutes < 0 { '-' } else { '+' }, minutes.abs() / 60, minutes.abs() % 60)
}

impl ServerZone {
    /// For the report's session.
    pub fn setting(self, calendar: &Calendar, now_us: i64) -> String {
        if self.knows_names { calendar.name().to_owned() } else { offset_text(calendar.offset_us(now_us) / MINUTE_US) }
    }

    pub fn difference(self, calendar: &Calendar, now_us: i64) -> Option<String> {
        let (name, offset) = (calendar.name(), offset_text(self.offset_minutes));
        let differs = calendar.offset_us(now_us) != self.offset_minutes * MINUTE_US;
        differs.then(|| format!("days begin in {name}, but the database's own sessions are at {offset}, where the query may give other days"))
    }

    pub fn inaccuracy(self, calendar: &Calendar, now_us: i64) -> Option<String> {
        let changes = calendar.offset_us(now_us) != calendar.offset_us(now_us - HALF_YEAR_US);
        let (name, offset) = (calendar.name(), self.setting(calendar, now_us));
        (changes && !self.knows_names).then(|| format!("the database does not know {name}, so the query ran at {offset} all year; mysql_tzinfo_to_sql loads the zones"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_without_names_of_zones_gets_the_offset_and_what_that_costs_is_told() {
        let (server, january_us) = (ServerZone { offset_minutes: 480, knows_names: false }, 1_799_000_000_000_000);
        let [shanghai, new_york] = ["Asia/Shanghai", "America/New_York"].map(|zone| Calendar::new(zone).unwrap());
        assert_eq!([&shanghai, &new_york].map(|zone| server.setting(zone, january_us)), ["+08:00", "-05:00"]);
        assert_eq!((server.difference(&shanghai, january_us), server.inaccuracy(&shanghai, january_us)), (None, None));
        assert!(
            server.difference(&new_york, january_us).is_some() && server.inaccuracy(&new_york, january_us).is_some()
        );
    }
}
