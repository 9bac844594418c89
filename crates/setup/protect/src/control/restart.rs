//! Tells how to restart this process, from what has started it.

use std::path::Path;

pub fn instruction() -> String {
    let id = std::process::id();

    if let Some(command) = under_systemd(id) {
        command
    } else if id == 1 || has_init_of_docker() {
        "restart Envoy's container. Under Compose: docker compose restart envoy, with the name of Envoy's service. \
         `up -d` restarts nothing"
            .to_owned()
    } else {
        format!("restart `idempotency run`, which is process {id}")
    }
}

fn under_systemd(id: u32) -> Option<String> {
    // A terminal is often a unit too, and its commands inherit the variable.
    if std::env::var("SYSTEMD_EXEC_PID").ok()? != id.to_string() {
        return None;
    }

    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let group = groups.lines().find(|line| line.ends_with(".service"))?;
    let unit = group.rsplit('/').next()?.strip_suffix(".service")?;
    let scope = if group.contains("/user@") {
        " --user"
    } else {
        ""
    };

    Some(format!("systemctl{scope} restart {unit}"))
}

fn has_init_of_docker() -> bool {
    std::os::unix::process::parent_id() == 1 && Path::new("/.dockerenv").exists()
}
