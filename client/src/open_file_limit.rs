//! Open file limit (`RLIMIT_NOFILE`). A coordinator with many workers needs more than the usual soft limit of 1,024.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Upper bound for the requested limit, also used if the hard limit is unlimited.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Raises the soft limit to the hard limit. If that fails, the limit stays unchanged.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let target = maximum.unwrap_or(MAX_OPEN_FILES).min(MAX_OPEN_FILES);
    if current.is_some_and(|current| current < target) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(target), maximum });
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn soft_limit_is_raised_to_the_hard_limit() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        assert!(setrlimit(Resource::Nofile, Rlimit { current: Some(1024), maximum }).is_ok());
        raise_limit();
        assert_eq!(getrlimit(Resource::Nofile).current, Some(maximum.unwrap_or(MAX_OPEN_FILES).min(MAX_OPEN_FILES)));
    }
}
