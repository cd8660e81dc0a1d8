//! Open files: a coordinator of many workers needs more than the 1,024 that a process may have until it asks for more.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Most that are asked for where the system sets no limit.
const MOST: u64 = 1 << 20;

/// Takes as many as the system allows. Where it refuses, the limit is what it was.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(MOST).min(MOST);
    if current.is_some_and(|current| current < wanted) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_service_is_raised() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        assert!(setrlimit(Resource::Nofile, Rlimit { current: Some(1024), maximum }).is_ok());
        raise_limit();
        assert_eq!(getrlimit(Resource::Nofile).current, Some(maximum.unwrap_or(MOST).min(MOST)));
    }
}
