//! The limit of open files. Each connection is one, and the usual soft limit is 1,024.

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the soft limit of this process to its hard limit.
pub fn raise() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    // `weft check` reports a limit that stays low.
    let _ = setrlimit(Resource::Nofile, files);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_soft_limit_becomes_the_hard_one() {
        let mut files = getrlimit(Resource::Nofile);
        files.current = Some(512);
        setrlimit(Resource::Nofile, files).unwrap();
        raise();
        assert_eq!(getrlimit(Resource::Nofile).current, files.maximum);
    }
}
