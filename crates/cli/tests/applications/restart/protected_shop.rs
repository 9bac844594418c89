//! A service behind the filter, on which a test calls the restart script.

use serde_json::Value;
use testkit::{Client, Pending, Protocol, Request, eventually, unique_key};

use crate::restart::front::{Front, pausable_file, payment};
use crate::restart::page;
use crate::restart::shop::{Server, Shop};
use crate::restart::terminal::Terminal;

/// An Envoy with the filter, `front`, and the service behind it, `shop`.
pub struct ProtectedShop {
    pub front: Front,
    pub shop: Shop,
}

impl ProtectedShop {
    pub async fn behind_run() -> Self {
        let shop = Shop::new(Server::Gunicorn).await;
        let front = Front::run(shop.addr()).await;
        Self { front, shop }
    }

    pub async fn behind_run_with(rule_patch: &Value) -> Self {
        let shop = Shop::new(Server::Gunicorn).await;
        let front = Front::run_with(shop.addr(), rule_patch).await;
        Self { front, shop }
    }

    pub async fn behind_protect(rule_patch: &Value) -> Self {
        let shop = Shop::new(Server::Gunicorn).await;
        let front = Front::own_envoy_with(&pausable_file(shop.addr()), rule_patch).await;
        Self { front, shop }
    }

    /// Starts the script with the front's `--admin` and these arguments.
    pub fn call(&self, arguments: &str) -> Terminal {
        let admin = self.front.admin();
        Terminal::open(&format!(
            "exec restart-service --admin 'http://{admin}' {arguments}"
        ))
    }

    /// Begins the page's restart, and returns when the script has paused and called `systemctl`.
    pub async fn begin_restart(&self) -> Terminal {
        let command = page::restart_command(&self.front, self.shop.addr());
        let terminal = Terminal::open(&format!("exec {command}"));

        eventually("the script calls systemctl", async || {
            terminal.is_systemctl_waiting()
        })
        .await;
        assert!(self.front.is_paused().await);
        terminal
    }

    /// The script must fail without a call of `systemctl`, and leave no pause behind. Returns
    /// its output.
    pub async fn assert_fails(&mut self, arguments: &str, status: i32, message: &str) -> String {
        let mut terminal = self.call(arguments);
        let ended = terminal.finish(&mut self.shop).await;

        let screen = terminal.screen();
        assert_eq!(ended.code(), Some(status), "{arguments}: {screen}");
        assert!(screen.contains(message), "{arguments}: {screen}");
        assert!(!screen.contains("can't end the pause"), "{screen}");
        assert!(terminal.systemctl_calls.is_empty(), "{arguments}");
        assert!(!self.front.is_paused().await, "{arguments}");
        screen
    }

    pub async fn assert_payments_pass(&self) {
        let key = unique_key();
        let response = self.front.ask(&payment(&key)).await;

        assert_eq!((response.status, self.shop.runs_of(&key)), (201, 1));
    }

    pub async fn assert_payments_are_refused(&self) {
        let key = unique_key();
        let response = self.front.ask(&payment(&key)).await;

        assert_eq!((response.status, self.shop.runs_of(&key)), (503, 0));
    }
}

/// Sends a request with a new key, and returns once the service holds it.
pub async fn start_held_request(
    front: &Front,
    shop: &Shop,
    request: impl Fn(&str) -> Request,
) -> Pending {
    let key = unique_key();
    shop.hold();

    let client = Client::connect(front.addr(), Protocol::Http1).await;
    let pending = client.start(&request(&key)).await.unwrap();
    eventually("the request runs", async || shop.runs_of(&key) == 1).await;
    pending
}
