//! Where a role's temporary keys come from, by the environment variables that Amazon's own clients read. Pure.
//!
//! Invariant: a source that is named in part is an error. It never falls back to the machine's role, which may be another's.

/// In the order in which they are looked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RoleSource {
    /// EKS, a service account's role. `sts`: the token service; `None`: the region's.
    WebIdentity { token_file: String, role: String, session: String, sts: Option<String> },
    /// ECS, a task's role.
    Task { path: String },
    /// EKS Pod Identity.
    Pod { url: String, token_file: String },
    /// EC2. `None`: the metadata service at its usual address.
    Machine { metadata: Option<String> },
}

const WEB_TOKEN: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const ROLE: &str = "AWS_ROLE_ARN";
const POD_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const POD_TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

impl RoleSource {
    pub fn of(environment: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        let both = |one: &str, two: &str| match (variable(one), variable(two)) {
            (Some(one), Some(two)) => Ok(Some((one, two))),
            (None, None) => Ok(None),
            _ => Err(format!("only one of the environment variables {one} and {two} is set; set both, or none")),
        };
        if let Some((token_file, role)) = both(WEB_TOKEN, ROLE)? {
            let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "holdfast".to_owned());
            return Ok(Self::WebIdentity { token_file, role, session, sts: variable("AWS_ENDPOINT_URL_STS") });
        }
        if let Some(path) = variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") {
            return Ok(Self::Task { path });
        }
        if let Some((url, token_file)) = both(POD_URL, POD_TOKEN)? {
            return Ok(Self::Pod { url, token_file });
        }
        if variable("AWS_EC2_METADATA_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err("the environment names no role of EKS or ECS, and AWS_EC2_METADATA_DISABLED is set".to_owned());
        }
        let metadata = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        Ok(Self::Machine { metadata: metadata.map(|address| address.trim_end_matches('/').to_owned()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn source(set: &[(&str, &str)]) -> Result<RoleSource, String> {
        RoleSource::of(&|name| set.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn a_role_that_is_named_in_part_does_not_fall_back_to_the_machines() {
        for name in [WEB_TOKEN, ROLE, POD_URL, POD_TOKEN, "AWS_EC2_METADATA_DISABLED"] {
            assert!(source(&[(name, "true")]).is_err_and(|error| error.contains(name)), "{name}");
        }
        assert_eq!(source(&[(ROLE, "")]), Ok(RoleSource::Machine { metadata: None }));
    }
}
