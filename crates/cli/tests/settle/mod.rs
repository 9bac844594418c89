//! `idempotency settle`, with a mock of the service. Only `under_run` starts Envoy.
//!
//! The scenarios that each store must pass are in `answers` and `operation`, and are called here.

mod answers;
mod operation;
mod under_run;

mod redis {
    use testkit::RedisServer;
    use testkit::cli::settle::stock::Stock;

    use super::{answers, operation};

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_whole_answer_completes_a_record() {
        for redis in RedisServer::in_each_format() {
            answers::only_a_whole_answer_completes_a_record(Stock::Redis(redis)).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_outage_a_restart_and_a_second_instance_complete_each_record_once() {
        let stock = Stock::Redis(RedisServer::start());
        let Stock::Redis(redis) = &stock else {
            panic!("not Redis")
        };
        // The outage takes away the right to `TIME`, which `settle` needs, and closes its
        // connections.
        let set_open = |is_open| {
            redis.command(&[
                "ACL",
                "SETUSER",
                "default",
                if is_open { "+@all" } else { "-time" },
            ]);
            redis.command(&["CLIENT", "KILL", "TYPE", "normal"]);
        };
        operation::each_record_is_completed_once(&stock, set_open).await;
    }
}

mod sqlite {
    use super::answers;
    use testkit::cli::settle::stock::Stock;

    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_whole_answer_completes_a_record() {
        let folder = tempfile::tempdir().unwrap();
        let stock = Stock::database(folder.path().join("records.db").to_str().unwrap());
        answers::only_a_whole_answer_completes_a_record(stock).await;
    }
}

mod postgres {
    use testkit::Postgres;
    use testkit::cli::settle::stock::Stock;

    use super::{answers, operation};

    /// The two scenarios share one PostgreSQL, each with a database of its own.
    #[tokio::test(flavor = "multi_thread")]
    async fn only_a_whole_answer_completes_a_record_and_only_once_despite_a_crash() {
        let mut server = Postgres::start();
        answers::only_a_whole_answer_completes_a_record(Stock::database(&server.url())).await;

        let stock = Stock::database(&server.create_database("crash"));
        let set_open = |is_open| {
            if is_open {
                server.restart()
            } else {
                server.kill()
            }
        };
        operation::each_record_is_completed_once(&stock, set_open).await;
    }
}
