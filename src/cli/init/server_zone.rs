//! Compares the zone in which holdfast cuts days with that of the database's own sessions. Pure.
//!
//! Invariant: a report is run in holdfast's zone. Whoever runs it by hand in another one is told so.

use holdfast_model::window::Calendar;

const MINUTE_US: i64 = 60_000_000;
const HALF_YEAR_US: i64 = 182 * 24 * 60 * MINUTE_US;
const WEEK_US: i64 = 7 * 24 * 60 * MINUTE_US;
/// Zones that agree today may differ in another season, as London and UTC do.
pub const COMPARED_WEEKS: usize = 53;

#[derive(Debug)]
pub struct ServerZone {
    /// Of a session that names no zone, in minutes: now, a week ago, and so on.
    pub weekly_offsets: Vec<i64>,
    /// MySQL knows them only once its tables of zones are loaded.
    pub knows_names: bool,
}

/// Such as `+08:00`.
pub fn offset_text(minutes: i64) -> String {
    format!("{}{:02}:{:02}", if minutes < 0 { '-' } else { '+' }, minutes.abs() / 60, minutes.abs() % 60)
}

impl ServerZone {
    /// For the report's session.
    pub fn setting(&self, calendar: &Calendar, now_us: i64) -> String {
        if self.knows_names { calendar.name().to_owned() } else { offset_text(calendar.offset_us(now_us) / MINUTE_US) }
    }

    pub fn difference(&self, calendar: &Calendar, now_us: i64) -> Option<String> {
        let ours = |weeks_ago: usize| calendar.offset_us(now_us - weeks_ago as i64 * WEEK_US) / MINUTE_US;
        let (weeks_ago, minutes) = self.weekly_offsets.iter().enumerate().find(|(at, theirs)| ours(*at) != **theirs)?;
        let name = calendar.name();
        let offset = offset_text(*minutes);
        let season = if weeks_ago == 0 { "" } else { " for part of the year" };
        Some(format!(
            "days begin in {name}, but the database's own sessions are at {offset}{season}, where the query may give other days"
        ))
    }

    pub fn inaccuracy(&self, calendar: &Calendar, now_us: i64) -> Option<String> {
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
        let (server, january_us) =
            (ServerZone { weekly_offsets: vec![480; COMPARED_WEEKS], knows_names: false }, 1_799_000_000_000_000);
        let [shanghai, new_york] = ["Asia/Shanghai", "America/New_York"].map(|zone| Calendar::new(zone).unwrap());
        assert_eq!([&shanghai, &new_york].map(|zone| server.setting(zone, january_us)), ["+08:00", "-05:00"]);
        assert_eq!((server.difference(&shanghai, january_us), server.inaccuracy(&shanghai, january_us)), (None, None));
        assert!(
            server.difference(&new_york, january_us).is_some() && server.inaccuracy(&new_york, january_us).is_some()
        );
    }

    #[test]
    fn a_zone_that_agrees_only_in_this_season_differs() {
        let london = Calendar::new("Europe/London").unwrap();
        let january_us = 1_799_000_000_000_000;
        let offset = |weeks_ago| london.offset_us(january_us - weeks_ago as i64 * WEEK_US) / MINUTE_US;
        let server = ServerZone { weekly_offsets: (0..COMPARED_WEEKS).map(offset).collect(), knows_names: true };
        assert_eq!(server.difference(&london, january_us), None);
        let told = server.difference(&Calendar::utc(), january_us).expect("summers differ");
        assert!(told.contains("at +01:00 for part of the year"), "{told}");
    }
}
