//! Takes the steps of a page on free ports, in an empty folder or in a copy of the repository's
//! examples.
//!
//! Each port that the page names is replaced in all scripts, files and expected output.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use testkit::cli::Cli;
use testkit::envoy::binary;
use testkit::files::{project, read};
use testkit::postgres::Postgres;
use testkit::provided::installed;

use crate::output::first_missing;
use crate::ports::Ports;
use crate::steps::{Step, steps};
use crate::terminal::Terminal;

const COPIED: [&str; 2] = ["deploy", "examples"];
const LISTEN: u16 = 10000;
const POSTGRES: u16 = 5432;
const SERVICE: u16 = 3000;
/// A block may show a part of a file that is indented there, by fewer spaces than this.
const INDENTATION_LIMIT: usize = 20;

/// The command, with a free port where it would take its default one. The brackets keep a port from
/// being replaced.
const COMMAND: &str = r#"#!/usr/bin/env bash
case " $* " in
' init'*' --envoy'*)
  "$REAL_COMMAND" "$@" || exit
  exec sed -i 's/:900[0]/:9000/' idempotency.yaml ;;
*' --listen'*) ;;
' init'*' --upstream'*) set -- "$@" --listen 127.0.0.1:10000 ;;
' run '*) grep -qsE '^( *listen|envoy):' idempotency.yaml -- "$@" || set -- "$@" --listen 127.0.0.1:10000 ;;
esac
exec "$REAL_COMMAND" "$@"
"#;

/// Carries the folder, the variables and the functions from one block to the next.
const SESSION: &str = r#"[ ! -f "$SESSION" ] || . "$SESSION"
trap '{ export -p; declare -f; printf "cd %q\n" "$PWD"; } >"$SESSION"' EXIT
set -a
"#;

struct Reader {
    /// The terminals in which servers run, with their ports. They end before their folder is
    /// deleted.
    servers: Vec<(Vec<u16>, Terminal)>,
    /// The output of the last `Step::Run`.
    printed: String,
    ports: Ports,
    /// The folders of the installed tools that the page needs.
    tools: Vec<String>,
    needs_service: bool,
    /// Where each terminal begins.
    folder: PathBuf,
    postgres: Option<Postgres>,
    home: TempDir,
}

/// Takes the steps of a page, and panics at the first that fails.
pub async fn follow(page: &str, variants: &[&str]) {
    let steps = steps_with_places(page, variants);
    assert!(
        steps
            .iter()
            .any(|(_, step)| matches!(step, Step::Prints(_))),
        "{page} checks no result"
    );

    let mut reader = Reader::new();
    for (_, step) in &steps {
        reader.prepare(step).await;
    }
    reader.install();

    for (place, step) in &steps {
        println!("{place}");
        if let Err(why) = reader.take(step) {
            let screens: String = reader
                .servers
                .iter()
                .map(|(_, terminal)| terminal.screen())
                .collect();
            panic!("{place}: {why}\nThe servers have printed:\n{screens}");
        }
    }
}

/// The steps of a page and of the one that it continues, each with its page and line.
fn steps_with_places(page: &str, variants: &[&str]) -> Vec<(String, Step)> {
    let starts_proxy =
        |step: &Step| matches!(step, Step::Start { ports, .. } if ports.contains(&LISTEN));

    let mut all = Vec::new();
    for (line, step) in steps(page, variants) {
        if let Step::After(earlier) = &step {
            let earlier = steps_with_places(earlier, variants).into_iter();
            all.extend(earlier.take_while(|(_, step)| !starts_proxy(step)));
        }
        all.push((format!("{page}:{line}"), step));
    }
    all
}

impl Reader {
    fn new() -> Self {
        let (home, mut ports) = (tempfile::tempdir().unwrap(), Ports::default());
        // Under root, nginx has workers of another user.
        fs::set_permissions(home.path(), Permissions::from_mode(0o755)).unwrap();

        ports.reserve(LISTEN);
        let folder = home.path().join("empty");
        fs::create_dir(&folder).unwrap();

        let (servers, printed, tools) = Default::default();
        Self {
            servers,
            printed,
            ports,
            tools,
            needs_service: false,
            folder,
            postgres: None,
            home,
        }
    }

    /// Reserves the ports, and provides the servers and tools, that a step needs.
    async fn prepare(&mut self, step: &Step) {
        if let Step::Start { ports, .. } = step {
            ports.iter().for_each(|port| self.ports.reserve(*port));
        }
        if let Step::In(folder) = step {
            self.folder = self.clone_root().join(folder);
        }

        let Step::Needs(names) = step else { return };
        for name in names {
            if let Ok(port) = name.parse() {
                self.ports.reserve(port);
            } else if name == "service" {
                self.ports.reserve(SERVICE);
                self.needs_service = true;
            } else if name == "postgres" {
                self.ports.insert(
                    POSTGRES,
                    self.postgres.insert(Postgres::start()).addr().port(),
                );
            } else {
                self.tools.push(installed(name).await);
            }
        }
    }

    /// Copies the examples, installs the programs, and starts the service if the page needs it.
    fn install(&mut self) {
        COPIED
            .iter()
            .for_each(|folder| self.copy(Path::new(folder)));

        let programs = self.home.path().join("bin");
        self.save(&programs.join("idempotency"), COMMAND);
        fs::set_permissions(programs.join("idempotency"), Permissions::from_mode(0o755)).unwrap();
        symlink(binary(), programs.join("envoy")).unwrap();

        if self.needs_service {
            let script = format!(
                "python3 {}/examples/service.py",
                self.clone_root().display()
            );
            self.take(&Step::Start {
                ports: vec![SERVICE],
                script,
            })
            .unwrap();
        }
    }

    /// Copies a file or a folder of the repository. It skips binary files, which are left from
    /// somebody's try of an example.
    fn copy(&self, path: &Path) {
        if let Ok(entries) = fs::read_dir(project(path)) {
            entries.for_each(|entry| self.copy(&path.join(entry.unwrap().file_name())));
        } else if let Ok(text) = fs::read_to_string(project(path)) {
            self.save(&self.clone_root().join(path), &text);
        }
    }

    /// Writes a file, with the real ports in its text.
    fn save(&self, path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, self.ports.replace(text)).unwrap();
    }

    fn take(&mut self, step: &Step) -> Result<(), String> {
        match step {
            Step::In(_) | Step::After(_) | Step::Needs(_) => {}
            Step::Save { file, text } => self.save(&self.folder.join(file), text),

            Step::Shows { file, text } => {
                let indented = |depth| -> String {
                    text.split_inclusive('\n')
                        .map(|line| " ".repeat(depth) + line)
                        .collect()
                };

                let content = read(file);
                if !(0..INDENTATION_LIMIT).any(|depth| content.contains(&indented(depth))) {
                    return Err(format!("{file} doesn't have this text"));
                }
            }

            Step::Start { ports, script } => {
                let mut terminal = self.terminal(script);
                ports
                    .iter()
                    .try_for_each(|port| terminal.wait_until_it_serves(self.ports.real(*port)))?;
                self.servers.push((ports.clone(), terminal));
            }

            Step::Stop { port } => {
                let index = self
                    .servers
                    .iter()
                    .position(|(ports, _)| ports.contains(port));
                self.servers
                    .remove(index.ok_or("nothing serves this port")?)
                    .1
                    .press_ctrl_c();
            }

            Step::Run { status, script } => {
                let mut terminal = self.terminal(&[SESSION, script].concat());
                let ended = terminal.wait_for_exit();
                self.printed = terminal.screen();
                println!("{}", self.printed);
                if ended != Some(*status) {
                    return Err(format!("its exit status is {ended:?}"));
                }
            }

            Step::Prints(shown) => {
                if let Some(line) = first_missing(&self.ports.replace(shown), &self.printed) {
                    return Err(format!("this line was not printed: {line}"));
                }
            }
        }
        Ok(())
    }

    /// Starts a script in bash, with the reader's programs, tools and variables.
    fn terminal(&self, script: &str) -> Terminal {
        let (home, tools) = (self.home.path(), self.tools.join(":"));
        let programs: String = self
            .tools
            .iter()
            .flat_map(|tool| [tool, ":", tool, "/bin:"])
            .collect();
        let path = format!(
            "{}/bin:{programs}{}:/usr/sbin",
            home.display(),
            std::env::var("PATH").unwrap()
        );

        // A test that runs in the background inherits that Ctrl-C is ignored.
        let mut shell = Command::new("env");
        shell.args([
            "--default-signal=INT",
            "bash",
            "-e",
            "-c",
            &self.ports.replace(script),
        ]);

        shell
            .current_dir(&self.folder)
            .env("TMPDIR", home)
            .env("SESSION", home.join("session"));
        shell
            .env("PATH", path)
            .env("PYTHONPATH", &tools)
            .env("NODE_PATH", &tools);
        shell
            .env("REAL_COMMAND", Cli::path())
            .env("ENVOY_PATH", binary());
        shell.env(
            "CHART",
            self.clone_root().join("deploy/helm/envoy-idempotency"),
        );
        shell
            .env("no_proxy", "127.0.0.1,localhost")
            .env("PYTHONUNBUFFERED", "1");
        shell
            .env_remove("IDEMPOTENCY_STORE_URL")
            .env_remove("IDEMPOTENCY_REDIS_URL");

        Terminal::open(shell)
    }

    /// The folder that stands for the reader's clone of the repository.
    fn clone_root(&self) -> PathBuf {
        self.home.path().join("clone")
    }
}
