//! Pauses payments for the last moment before a stop, so that none begins on an idle connection.

use reqwest::Method;

use super::envoy::Envoy;

/// The runtime keys that this pause has set.
pub struct Pause<'a> {
    envoy: &'a Envoy,
    keys: Vec<String>,
}

impl<'a> Pause<'a> {
    /// Sets those of these keys that are not set, so that its end leaves another pause alone. If
    /// Envoy refuses that, nothing is paused.
    pub fn begin(envoy: &'a Envoy, keys: &[String]) -> Self {
        let mut keys = keys.to_vec();
        keys.retain(|key| matches!(envoy.runtime_value(key), Ok(None)));

        let pause = Self { envoy, keys };
        pause.set_keys("100");
        pause
    }

    pub fn end(self) {
        self.set_keys("");
    }

    fn set_keys(&self, value: &str) {
        if self.keys.is_empty() {
            return;
        }

        let mut query = url::form_urlencoded::Serializer::new(String::new());
        query.extend_pairs(self.keys.iter().map(|key| (key, value)));
        let path = format!("/runtime_modify?{}", query.finish());
        let _ = self.envoy.admin.try_call(Method::POST, &path);
    }
}
