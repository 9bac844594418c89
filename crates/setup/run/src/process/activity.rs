//! Reads from `/proc` whether a process, with all that it has started, is at work.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

// `procfs` itself builds only for Linux.
use procfs_core::FromRead as _;
use procfs_core::process::Stat;

/// The unit of CPU time in `/proc`, which Linux keeps at 100 Hz whatever its own clock.
const CLOCK_TICK_MS: u64 = 10;

/// What a family of processes does at one moment. The default is that of one which can't be seen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Activity {
    /// A thread runs, or waits for nothing but a processor. CPU time can't show that: a starved
    /// process may get less of it than an idle one needs for its timers.
    pub is_runnable: bool,
    /// All CPU time so far, with that of children that have ended.
    pub cpu_time: Duration,
}

impl Activity {
    /// Looks at the process group of `leader` and at its descendants, since the leader may be a
    /// script that starts the program.
    pub fn for_process_family(leader: u32) -> Self {
        Self::read(Path::new("/proc"), leader)
    }

    fn read(proc_folder: &Path, leader: u32) -> Self {
        let mut activity = Self::default();

        for process in family(read_stats(proc_folder), leader.cast_signed()) {
            let threads = read_stats(&proc_folder.join(format!("{}/task", process.pid)));
            activity.is_runnable |= threads.iter().any(|thread| thread.state == 'R');
            activity.cpu_time = activity.cpu_time.saturating_add(cpu_time(&process));
        }

        activity
    }
}

fn cpu_time(process: &Stat) -> Duration {
    let own = process.utime.saturating_add(process.stime);
    let ticks = own.saturating_add_signed(process.cutime.saturating_add(process.cstime));
    Duration::from_millis(ticks.saturating_mul(CLOCK_TICK_MS))
}

/// Reads the processes or threads of a folder, without those that are hidden or have just ended.
fn read_stats(folder: &Path) -> Vec<Stat> {
    let Ok(entries) = fs::read_dir(folder) else {
        return Vec::new();
    };

    entries
        .flatten()
        // `self` and `thread-self` repeat a process.
        .filter(|entry| entry.file_name().to_string_lossy().parse::<u32>().is_ok())
        .filter_map(|entry| Stat::from_file(entry.path().join("stat")).ok())
        .collect()
}

/// Keeps the processes in the group of `leader`, and their descendants.
fn family(mut processes: Vec<Stat>, leader: i32) -> Vec<Stat> {
    let mut members = BTreeSet::from([leader]);

    let mut has_grown = true;
    while has_grown {
        has_grown = false;
        for process in &processes {
            if process.pgrp == leader || members.contains(&process.ppid) {
                has_grown |= members.insert(process.pid);
            }
        }
    }

    processes.retain(|process| members.contains(&process.pid));
    processes
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const LEADER: u32 = 50;

    /// Adds a process that has used one second, and has a thread in each of these states.
    fn add(proc_folder: &TempDir, id: u32, parent: u32, group: u32, states: &str) {
        let write = |folder: &Path, state: char| {
            let rest = format!(") R 1) {state} {parent} {group} 1 0 -1 0 9 9 9 9 40 30 20 10");
            let rest = rest + &" 0".repeat(35);
            let line = [format!("{id} (").as_bytes(), b"\xff", rest.as_bytes()].concat();
            fs::create_dir_all(folder).unwrap();
            fs::write(folder.join("stat"), line).unwrap();
        };

        let folder = proc_folder.path().join(id.to_string());
        write(&folder, states.chars().next().unwrap());
        for (thread, state) in (id..).zip(states.chars()) {
            write(&folder.join(format!("task/{thread}")), state);
        }
    }

    #[test]
    fn any_runnable_thread_is_work_and_a_sleeping_blocked_or_stopped_one_is_not() {
        for (states, is_runnable) in [("R", true), ("SSR", true), ("SD", false), ("TT", false)] {
            let proc_folder = TempDir::new().unwrap();
            add(&proc_folder, LEADER, 1, LEADER, states);
            add(&proc_folder, 60, 1, 60, "R");

            let activity = Activity::read(proc_folder.path(), LEADER);
            assert_eq!(activity.is_runnable, is_runnable, "{states}");
            assert_eq!(activity.cpu_time, Duration::from_secs(1));
        }
    }

    #[test]
    fn an_orphan_of_the_group_and_a_descendant_in_another_group_count() {
        let proc_folder = TempDir::new().unwrap();
        add(&proc_folder, LEADER, 1, LEADER, "S");
        add(&proc_folder, 51, 1, LEADER, "S");
        add(&proc_folder, 52, LEADER, 52, "S");
        add(&proc_folder, 7, 52, 52, "R");

        let activity = Activity::read(proc_folder.path(), LEADER);
        assert!(activity.is_runnable);
        assert_eq!(activity.cpu_time, Duration::from_secs(4));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_thread_that_reads_the_real_proc_is_runnable() {
        assert!(Activity::for_process_family(std::process::id()).is_runnable);
    }

    #[test]
    fn unreadable_proc_files_count_as_no_activity() {
        let proc_folder = TempDir::new().unwrap();
        add(&proc_folder, LEADER, 1, LEADER, "R");
        fs::write(proc_folder.path().join("50/stat"), "50 (envoy) R 1").unwrap();

        for folder in [proc_folder.path(), &proc_folder.path().join("missing")] {
            assert_eq!(Activity::read(folder, LEADER), Activity::default());
        }
    }
}
