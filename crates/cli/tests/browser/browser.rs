//! What an operator does and sees in a browser.
//!
//! Elements are named by CSS selectors. The methods that read or click one wait until it exists.

use std::cell::Cell;
use std::time::Duration;

use fantoccini::Locator;
use fantoccini::actions::{InputSource as _, KeyAction, KeyActions};
use fantoccini::key::Key;
use serde_json::{Value, json};
use testkit::eventually;

use crate::chromium::Chromium;

/// Each look at a page takes the browser's time.
const BETWEEN_LOOKS: Duration = Duration::from_millis(40);
/// No page of the tests has more stops of the tab key.
const MAX_TAB_STOPS: usize = 30;

pub struct Browser {
    pub chromium: Chromium,
    clicks: Cell<usize>,
}

impl Browser {
    pub async fn start() -> Self {
        let browser = Self {
            chromium: Chromium::start().await,
            clicks: Cell::new(0),
        };

        // Pages behave as if their window had the focus, which a headless one may lack.
        browser
            .chromium
            .devtools(
                "Emulation.setFocusEmulationEnabled",
                json!({"enabled": true}),
            )
            .await;
        browser
    }

    pub async fn open(&self, url: &str) {
        self.chromium.client.goto(url).await.unwrap();
    }

    pub async fn address(&self) -> String {
        self.chromium.client.current_url().await.unwrap().into()
    }

    /// Runs the body of a function in the page.
    pub async fn run(&self, script: &str) -> Value {
        self.chromium
            .client
            .execute(script, vec![])
            .await
            .unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    /// Waits until a page has loaded in which the expression is true.
    pub async fn wait_until(&self, expression: &str) {
        let script = format!("return document.readyState === 'complete' && Boolean({expression})");
        eventually(expression, async || {
            // A script fails if its page is left meanwhile.
            let holds = self
                .chromium
                .client
                .execute(&script, vec![])
                .await
                .is_ok_and(|holds| holds == true);
            if !holds {
                tokio::time::sleep(BETWEEN_LOOKS).await;
            }
            holds
        })
        .await;
    }

    pub async fn wait_for(&self, selector: &str) {
        self.wait_until(&format!("document.querySelector({selector:?})"))
            .await;
    }

    /// Waits until the page has the element, and has stopped filling in.
    pub async fn wait_for_final(&self, selector: &str) {
        self.wait_until(&format!(
            "document.querySelector({selector:?}) && !document.querySelector('progress')"
        ))
        .await;
    }

    pub async fn count(&self, selector: &str) -> u64 {
        self.run(&format!(
            "return document.querySelectorAll({selector:?}).length"
        ))
        .await
        .as_u64()
        .unwrap()
    }

    /// The visible text of an element, or the value of a field.
    pub async fn text(&self, selector: &str) -> String {
        self.wait_for(selector).await;
        let script = format!(
            "const it = document.querySelector({selector:?}); return it.value ?? it.innerText"
        );
        self.run(&script).await.as_str().unwrap().to_owned()
    }

    pub async fn assert_shows(&self, selector: &str, expected: &str) {
        let text = self.text(selector).await;
        assert!(
            text.contains(expected),
            "{selector}: expected {expected:?} in {text:?}"
        );
    }

    pub async fn click(&self, selector: &str) {
        self.wait_for(selector).await;
        self.chromium
            .client
            .find(Locator::Css(selector))
            .await
            .unwrap()
            .click()
            .await
            .unwrap();
        self.clicks.set(self.clicks.get() + 1);
    }

    /// How often `click` was called so far.
    pub fn clicks(&self) -> usize {
        self.clicks.get()
    }

    /// Holds the keys down together, and lets them go.
    pub async fn press(&self, keys: &[char]) {
        let down = keys.iter().map(|&value| KeyAction::Down { value });
        let up = keys.iter().rev().map(|&value| KeyAction::Up { value });
        let actions = down
            .chain(up)
            .fold(KeyActions::new("keyboard".to_owned()), KeyActions::then);
        self.chromium.client.perform_actions(actions).await.unwrap();
    }

    pub async fn enter(&self) {
        self.press(&[Key::Enter.into()]).await;
    }

    /// Pastes through the clipboard into the field that has the focus.
    pub async fn paste(&self, text: &str) {
        let copy = format!("navigator.clipboard.writeText({})", json!(text));
        let call = json!({"expression": copy, "userGesture": true, "awaitPromise": true});
        let copied = self.chromium.devtools("Runtime.evaluate", call).await;
        assert!(copied.get("exceptionDetails").is_none(), "{copied}");
        self.press(&[Key::Control.into(), 'v']).await;
    }

    /// Goes to each field with the tab key, and enters its text.
    pub async fn fill(&self, fields: &[(&str, &str)]) {
        for (selector, text) in fields {
            self.tab_to(selector).await;
            self.chromium
                .devtools("Input.insertText", json!({"text": text}))
                .await;
        }
    }

    /// Presses the tab key until the element has the focus. Each stop must show that it has it.
    pub async fn tab_to(&self, selector: &str) {
        self.wait_for(selector).await;
        for _ in 0..MAX_TAB_STOPS {
            if self.has_focus(selector).await {
                return;
            }
            self.press(&[Key::Tab.into()]).await;
        }
        panic!("the tab key doesn't reach {selector}");
    }

    /// Fails if a field, link or button has the focus and doesn't show it.
    pub async fn has_focus(&self, selector: &str) -> bool {
        let script = format!(
            "const it = document.activeElement, style = getComputedStyle(it);
             const isRinged = style.outlineStyle !== 'none' && parseFloat(style.outlineWidth) >= 2;
             const isExempt = it === document.body || it.tabIndex < 0;
             return [it.matches({selector:?}), isRinged || isExempt, it.cloneNode().outerHTML]"
        );
        let found = self.run(&script).await;
        assert_eq!(found[1], true, "the focus is not visible on {}", found[2]);
        found[0] == true
    }

    /// The log since the last call, without the lines about statuses such as 404, which some pages
    /// have.
    pub async fn complaints(&self) -> Vec<String> {
        let log = self.chromium.take_log().await;
        let lines = log.iter().filter(|entry| entry["level"] != "DEBUG");
        let lines = lines.map(|entry| entry["message"].as_str().unwrap().to_owned());
        lines
            .filter(|line| !line.contains("the server responded with a status of"))
            .collect()
    }
}
