//! `idempotency drain --stop` while many clients pay, some of which leave before their response.
//!
//! The rule is detached, with its records in Redis. The header `DURATION_HEADER` tells the service,
//! `ledger`, how long to take.

mod under_load {
    use std::net::SocketAddr;
    use std::time::Duration;

    use testkit::{Client, Protocol, Request, all_at_once, eventually, send_once};
    use tokio::time::timeout;

    use crate::transitions::design::Design;
    use crate::transitions::drain::{payment, start_native_shop, start_shop};
    use crate::transitions::manual;
    use crate::transitions::proxy::Proxy;
    use crate::transitions::recording::Recording;
    use crate::transitions::workplace::{DURATION_HEADER, Workplace};

    const CLIENTS_OF_EACH_KIND: usize = 16;

    /// Pays on one connection until Envoy closes it.
    async fn stay(proxy: SocketAddr, protocol: Protocol) -> Vec<Request> {
        let mut client = Client::connect(proxy, protocol).await;
        let mut sent = Vec::new();

        loop {
            let request = payment("/payments").header(DURATION_HEADER, "100");
            let answer = client.send(&request).await;
            sent.push(request);
            if answer.is_err() {
                return sent;
            }
        }
    }

    /// Begins payments of 3 s and hangs up on each after 300 ms, until the port closes.
    async fn leave(proxy: SocketAddr, protocol: Protocol) -> Vec<Request> {
        let mut sent = Vec::new();

        loop {
            let request = payment("/payments").header(DURATION_HEADER, "3000");
            let answer = timeout(
                Duration::from_millis(300),
                send_once(proxy, protocol, &request),
            )
            .await;
            sent.push(request);
            if matches!(answer, Ok(Err(_))) {
                return sent;
            }
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn each_payment_runs_once_and_its_retry_succeeds_after_the_restart() {
        let workplace = Workplace::start(&Recording::start()).await;
        let proxy = start_shop(&workplace, &Design::default().source()).await;

        assert_stop_harms_no_payment(&workplace, proxy).await;
    }

    /// The native module opens its own connections to the execution listener. The drain fails
    /// Envoy's health check, which closes those too, and that must harm no payment.
    #[tokio::test(flavor = "multi_thread")]
    async fn each_payment_of_the_native_module_runs_once_and_its_retry_succeeds() {
        let workplace = Workplace::start(&Recording::start()).await;
        let proxy = start_native_shop(&workplace).await;

        assert_stop_harms_no_payment(&workplace, proxy).await;
    }

    /// Stops Envoy with `drain --stop` under load, starts it again, and retries every payment.
    async fn assert_stop_harms_no_payment(workplace: &Workplace, mut proxy: Proxy) {
        let (address, ledger) = (proxy.addr(), workplace.ledger());

        // Half of the clients of each kind speak HTTP/1.1, and half HTTP/2.
        let protocols = || {
            Protocol::BOTH
                .into_iter()
                .cycle()
                .take(CLIENTS_OF_EACH_KIND)
        };
        let operator = async {
            eventually("the load has begun", async || {
                ledger.executions(|_| true) >= 200
            })
            .await;

            let mut drain = manual::drain_command(proxy.admin_addr(), 20);
            drain.arg("--stop");
            proxy.run(drain).await
        };
        let (stayed, left, (status, output)) = tokio::join!(
            all_at_once(protocols().map(|protocol| stay(address, protocol))),
            all_at_once(protocols().map(|protocol| leave(address, protocol))),
            operator,
        );
        assert!(
            status.success() && output.contains("running execution") && !output.contains("warning"),
            "{output}"
        );

        // After the restart, each payment is replayed, or runs for the first time if the stop had
        // refused it.
        proxy.start_cold().await;
        let retry_all = async |payments: &Vec<Request>| {
            for request in payments {
                let response = send_once(address, Protocol::Http1, request).await.unwrap();
                let runs = ledger.executions_of(request.value("idempotency-key").unwrap());
                assert_eq!((response.status, runs), (200, 1), "{response:?}");
            }
        };
        all_at_once(stayed.iter().chain(&left).map(retry_all)).await;
    }
}
