//! What each signal does, before Envoy starts, while it serves, and during a stop.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use testkit::{eventually, process};

use super::super::{payment, stop};
use super::{
    HARMLESS_SIGNALS, KINDS, Kind, assert_goes_on, for_both, held_payment, new_shop,
    stop_during_payment,
};

/// `run` reads its settings before it knows its kind, and here they never arrive.
#[tokio::test(flavor = "multi_thread")]
async fn before_envoy_starts_only_a_signal_for_a_stop_ends_it() {
    let (shop, _redis) = new_shop().await;
    let pipe = shop.folder.0.path().join("pipe");
    process::run(Command::new("mkfifo").arg(&pipe));

    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGQUIT] {
        let mut run = shop.spawn(shop.command(&["--config=pipe"]));
        let mut writer = None;
        eventually("`run` opens its settings", async || {
            let mut options = File::options();
            options.write(true).custom_flags(libc::O_NONBLOCK);
            writer = options.open(&pipe).ok();
            writer.is_some()
        })
        .await;

        for harmless in HARMLESS_SIGNALS {
            run.signal(harmless);
        }
        assert_goes_on(&mut run, Duration::from_millis(150), &[]).await;
        run.signal(signal);
        assert_eq!(run.exit_code().await, Some(0), "{}", run.output());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_sighup_nor_a_user_signal_stops_it() {
    for_both(async |kind| {
        let (shop, redis) = new_shop().await;
        let mut run = kind.start(&shop, &redis).await;
        let first = shop.pay("order-1").await;

        assert_goes_on(&mut run, Duration::from_secs(1), &HARMLESS_SIGNALS).await;

        assert!(shop.ask(&payment("order-1")).await.replays(&first));
        assert!(!run.output().contains("stopping"), "{}", run.output());
        assert_eq!(shop.service.executions_of("order-1"), 1);

        // The access log that Envoy has reopened still reaches the output.
        let log = stop(run).await;
        assert!(
            matches!(kind, Kind::OwnEnvoy) || log.contains(" 200 replayed"),
            "{log}"
        );
    })
    .await;
}

/// Compose sends a SIGTERM for each service that it replaces.
#[tokio::test(flavor = "multi_thread")]
async fn further_sigterms_and_harmless_signals_cut_off_no_payment() {
    for_both(async |kind| {
        let (shop, redis) = new_shop().await;
        let barrier = shop.service.hold("/payments/held");
        let mut run = kind.start(&shop, &redis).await;
        let _pending = stop_during_payment(&shop, &run).await;

        let signals = [&[libc::SIGTERM][..], &HARMLESS_SIGNALS].concat();
        assert_goes_on(&mut run, Duration::from_secs(2), &signals).await;
        barrier.open();
        assert_eq!(run.exit_code().await, Some(0), "{kind:?}: {}", run.output());

        let run = kind.start(&shop, &redis).await;
        shop.pay("after").await;
        assert!(shop.ask(&held_payment()).await.is_replay(), "{kind:?}");
        assert_eq!(shop.service.executions_of("held"), 1);
        stop(run).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sigint_and_sigquit_end_a_drain_early() {
    for (kind, signal) in KINDS
        .into_iter()
        .flat_map(|kind| [(kind, libc::SIGINT), (kind, libc::SIGQUIT)])
    {
        let (shop, redis) = new_shop().await;
        let _barrier = shop.service.hold("/payments/held");
        let mut run = kind.start(&shop, &redis).await;
        let _pending = stop_during_payment(&shop, &run).await;

        run.signal(signal);
        assert_eq!(run.exit_code().await, Some(1), "{kind:?}: {}", run.output());
        assert_eq!(shop.service.executions_of("held"), 1);
    }
}

/// A process that inherits an ignored SIGCHLD can't learn that its children have ended.
#[tokio::test(flavor = "multi_thread")]
async fn it_ends_with_envoy_even_if_its_parent_ignores_sigchld() {
    for_both(async |kind| {
        let (shop, redis) = new_shop().await;
        let mut command = kind.command(&shop, &redis);
        // SAFETY: the closure only makes a system call.
        unsafe {
            command.pre_exec(|| {
                libc::signal(libc::SIGCHLD, libc::SIG_IGN);
                Ok(())
            });
        }
        let mut run = kind.ready(shop.spawn(command)).await;

        run.signal_children(libc::SIGKILL);

        assert_eq!(run.exit_code().await, Some(1), "{}", run.output());
        assert!(run.output().contains("Envoy has ended"), "{}", run.output());
    })
    .await;
}
