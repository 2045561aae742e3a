//! Warns if `--max-memory` would not keep the node within the memory that it may use.

use std::path::Path;

use trellis::actors::runtime::process;
use trellis::config::Config;

/// The lowest limit of the process's cgroup and its ancestors. `memberships` is the text of `/proc/self/cgroup`.
fn cgroup_limit(root: &Path, memberships: &str) -> Option<u64> {
    let limits = memberships.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (base, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        let limit = |dir: &Path| std::fs::read_to_string(base.join(dir).join(file)).ok()?.trim().parse().ok();
        Path::new(path.trim_start_matches('/')).ancestors().filter_map(limit).min()
    });
    limits.min()
}

/// `available` is the memory that the process may use, and the name of what limits it.
fn warning(max_memory: Option<u64>, available: Option<(u64, &str)>) -> Option<String> {
    let advice = available
        .map(|(bytes, limiter)| format!("; the {limiter} allows {}mb, so set about {}mb", bytes >> 20, bytes >> 21));
    let problem = match (max_memory, available) {
        (None, _) => "max-memory is not set: the node can grow until the kernel kills it",
        // Resident memory can reach twice the limit.
        (Some(max), Some((bytes, _))) if max > bytes / 2 => "max-memory is too high: the kernel may kill the node",
        _ => return None,
    };
    Some(format!("{problem}{}", advice.unwrap_or_default()))
}

pub(crate) fn warn_about_limit(config: &Config) {
    let memberships = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let cgroup = cgroup_limit(Path::new("/sys/fs/cgroup"), &memberships).map(|bytes| (bytes, "cgroup"));
    let machine = Some((process::usage().system_bytes, "machine")).filter(|(bytes, _)| *bytes > 0);
    // A gateway stores no data.
    if let Some(text) =
        warning(config.memory_bytes_max, cgroup.into_iter().chain(machine).min()).filter(|_| config.weight > 0)
    {
        tracing::warn!("{text}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_either_cgroup_version_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in
            [("a/memory.max", "900\n"), ("a/b/memory.max", "max\n"), ("memory/memory.limit_in_bytes", "700\n")]
        {
            std::fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(file), limit).unwrap();
        }
        assert_eq!(cgroup_limit(root.path(), "0::/a/b\n"), Some(900));
        assert_eq!(cgroup_limit(root.path(), "5:cpu:/a\n4:memory:/docker/1\n"), Some(700));
        assert_eq!(cgroup_limit(root.path(), "0::/\n"), None);
    }

    #[test]
    fn an_unset_or_high_limit_gets_advice() {
        let cgroup = Some((2 << 30, "cgroup"));
        assert_eq!([warning(Some(1 << 30), cgroup), warning(Some(1 << 40), None)], [None, None]);
        for (max_memory, problem) in [(None, "is not set"), (Some(5 << 28), "is too high")] {
            let text = warning(max_memory, cgroup).unwrap();
            assert!(
                text.contains(problem) && text.ends_with("the cgroup allows 2048mb, so set about 1024mb"),
                "{text}"
            );
        }
    }
}
