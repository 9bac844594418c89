//! The guide shows the example's files as they are, and its commands print what it says.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use testkit::envoy::binary;
use testkit::files::{project, read};
use testkit::process::run;
use testkit::{PATIENCE, Port, Process, wait_until};

use crate::records::command::BINARY;

const GUIDES: [&str; 2] = ["docs/partially-applied-handlers.md", "docs/de/partially-applied-handlers.md"];
const EXAMPLE: &str = "examples/payments";
/// Those of the service, the provider and Envoy.
const PORTS: [&str; 3] = ["8080", "8081", "10000"];

#[test]
fn both_guides_show_the_files_as_they_are_and_the_same_commands() {
    for guide in GUIDES {
        for (language, file) in [("python", "payments.py"), ("yaml", "idempotency.yaml")] {
            assert!(blocks(guide, language).contains(&read(format!("{EXAMPLE}/{file}"))), "{guide}: {file}");
        }
        for language in ["sh", "text"] {
            assert_eq!(blocks(guide, language), blocks(GUIDES[0], language));
        }
    }
}

#[tokio::test]
async fn the_guides_commands_end_with_one_charge_and_its_response() {
    let (folder, ports) = (tempfile::tempdir().unwrap(), PORTS.map(|_| Port::new()));
    let on_free_ports = |text: &str| {
        let free =
            |digits: &str| Some(ports[PORTS.iter().position(|port| *port == digits)?].number().to_string());
        let runs = text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        let runs = runs.map(|run| std::str::from_utf8(run).unwrap());
        runs.map(|run| free(run).unwrap_or_else(|| run.to_owned())).collect::<String>()
    };
    let copy = folder.path().join(EXAMPLE);
    std::fs::create_dir_all(&copy).unwrap();
    for file in ["idempotency.yaml", "payments.py", "provider.py", "server.py", "slow_provider.py"] {
        let text = std::fs::read_to_string(project(EXAMPLE).join(file)).unwrap();
        std::fs::write(copy.join(file), on_free_ports(&text)).unwrap();
    }
    let [start, check] = <[String; 2]>::try_from(blocks(GUIDES[0], "sh")).unwrap();

    let mut terminal =
        Terminal(Process::start(shell(&on_free_ports(&start), folder.path()), copy.join("log")));
    let is_up = |port: &Port| TcpStream::connect(port.addr()).is_ok();
    terminal.0.wait_ready(|| ports.iter().all(is_up)).unwrap();
    let printed = run(&mut shell(&format!("exec 2>&1\n{}", on_free_ports(&check)), &copy));

    // The guide abbreviates the reference, and shows each repeated line once.
    let reference = printed.split("\"reference\": \"").nth(1).and_then(|rest| rest.split('"').next());
    let printed = printed.replace(reference.unwrap_or_else(|| panic!("{printed}")), "5f0c…");
    let shown = blocks(GUIDES[0], "text").concat();
    let (mut printed, shown): (Vec<_>, Vec<_>) = (printed.lines().collect(), shown.lines().collect());
    printed.dedup();
    // Whether a retry falls between two steps depends on the clock.
    assert!(printed.iter().all(|line| shown.contains(line)), "{printed:#?}");
    assert!(printed.starts_with(&shown[..1]) && printed.ends_with(&shown[shown.len() - 2..]), "{printed:#?}");
}

fn blocks(guide: &str, language: &str) -> Vec<String> {
    let text = read(guide);
    let blocks = text.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).map(str::to_owned).collect()
}

fn shell(script: &str, folder: &Path) -> Command {
    let programs = Path::new(BINARY).parent().unwrap().display();
    let mut command = Command::new("bash");
    command.args(["-e", "-c", script]).current_dir(folder);
    command.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    command.env("ENVOY_PATH", binary()).env("TMPDIR", folder).env("no_proxy", "127.0.0.1");
    command.env_remove("IDEMPOTENCY_STORE_URL").env_remove("IDEMPOTENCY_REDIS_URL");
    command
}

/// A shell, whose background jobs end with it.
struct Terminal(Process);

impl Drop for Terminal {
    fn drop(&mut self) {
        // SAFETY: the group is that of our child, and has members as long as a job runs.
        unsafe { libc::kill(-i32::try_from(self.0.pid()).unwrap(), libc::SIGKILL) };
        wait_until(PATIENCE, "the shell ends", || self.0.exited());
    }
}
