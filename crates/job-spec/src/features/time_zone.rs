//! Time zones for extracting date parts from timestamps.

use chrono_tz::TZ_VARIANTS;
use sheaf_errors::suggest::closest_name;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_table_spec::time_zone::TimeZoneSpec;

use super::planner::FeaturePlanner;

pub(super) const ZONE: ParameterSpec = define_parameter(
    "zone",
    ParameterRange::Text("a time zone, such as Europe/Berlin or +02:00"),
    ParameterDefault::Fixed("UTC"),
    "the time zone that timestamps are converted to, including daylight saving time; dates are not converted",
)
.with_aliases(&["timezone", "tz", "time_zone"]);

/// Returns the configured zone, or `None` for UTC. Records an error if the zone is unknown.
pub(super) fn validate_zone(name: Option<String>, planner: &mut FeaturePlanner<'_>) -> Option<String> {
    let name = name.filter(|zone| zone != "UTC")?;
    if TimeZoneSpec::parse(&name).is_none() {
        planner.error("zone", format!("unknown time zone `{name}`"), suggest_zone(&name));
    }
    Some(name)
}

/// Returns the hint for an unknown time zone.
pub(crate) fn suggest_zone(input: &str) -> String {
    let names = TZ_VARIANTS.iter().map(|zone| zone.name());
    // Users often write only the city: `Berlin`.
    let city = names.clone().find(|name| name.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(input)));
    match city.or_else(|| closest_name(input, names)) {
        Some(name) => format!("did you mean `{name}`?"),
        None => "use an IANA time zone name such as Europe/Berlin, or an offset such as +02:00".into(),
    }
}
