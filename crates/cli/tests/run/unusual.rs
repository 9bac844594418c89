//! The table of unusual requests and responses, through `run`.
//!
//! The test kit sends each case beside another caller's running payment. That payment must succeed,
//! and the case must end as it does in the same Envoy without the filter.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use testkit::Protocol;
use testkit::cli::Running;
use testkit::merge::parse_yaml;
use testkit::scratch::Scratch;
use testkit::unusual::{RULES, Service, assert_like_plain_envoy};

/// `run` starts one worker for each processor that it may use.
fn keep_on_one_processor(command: &mut Command) {
    let set_affinity = || {
        // SAFETY: all zeros are an empty set, and the call gets that set's size.
        let result = unsafe {
            let mut processors: libc::cpu_set_t = std::mem::zeroed();
            libc::CPU_SET(
                libc::sched_getcpu().cast_unsigned() as usize,
                &mut processors,
            );
            libc::sched_setaffinity(0, size_of_val(&processors), &processors)
        };
        if result == 0 {
            Ok(())
        } else {
            Err(std::io::Error::last_os_error())
        }
    };

    // SAFETY: the closure only makes system calls.
    unsafe { command.pre_exec(set_affinity) };
}

#[tokio::test(flavor = "multi_thread")]
async fn no_case_harms_another_payment() {
    let service = Service::start(Protocol::Http1).await;
    let scratch = Scratch::new();
    let rules = scratch.put("idempotency.yaml", RULES);
    let upstream = format!("http://{}", service.addr());
    let running =
        Running::start_with(&upstream, &["--config", &rules], keep_on_one_processor).await;

    // With one worker, the case and the payment share a VM. Zero bytes separate the arguments.
    let arguments = std::fs::read_to_string(running.envoy().join("cmdline")).unwrap();
    assert!(arguments.contains("--concurrency\x001\0"), "{arguments}");

    let bootstrap = std::fs::read_to_string(running.folder().unwrap().join("envoy.json")).unwrap();
    assert_like_plain_envoy(running.addr, parse_yaml(&bootstrap), &service).await;
}
