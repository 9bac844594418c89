//! Uses the console's pages and forms over HTTP, and sends what a browser would.

mod page;

use std::net::SocketAddr;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

pub use self::page::{Form, Page};
use crate::client::{Protocol, Request, send_once};
use crate::wait::{PATIENCE, poll_until};

pub struct Operator {
    addr: SocketAddr,
    cookie: String,
}

/// The address of the record with this key in Redis.
pub fn path_of(key: &str) -> String {
    format!("/records/{}", &key[key.len() - 64..])
}

/// The text as a value in a query or a form.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

impl Operator {
    /// One who has not given the token.
    pub fn stranger(addr: SocketAddr) -> Operator {
        Operator {
            addr,
            cookie: String::new(),
        }
    }

    /// Opens the address that a console has printed.
    pub async fn sign_in(url: &str) -> Operator {
        let (authority, query) = url
            .trim_start_matches("http://")
            .split_once('/')
            .expect("a path");
        let addr = authority.parse().expect("IP:PORT");
        let page = Operator::stranger(addr)
            .get(&format!("/{query}"))
            .await
            .expect(303, "");
        let cookie = page
            .response
            .header("set-cookie")
            .and_then(|line| line.split(';').next());
        Operator {
            addr,
            cookie: cookie.expect("a cookie").to_owned(),
        }
    }

    pub fn request(&self, path: &str) -> Request {
        let request = Request::get(path)
            .without("x-account-id")
            .authority(&self.addr.to_string());
        request.header("cookie", &self.cookie)
    }

    pub fn submission(&self, form: &Form) -> Request {
        // A browser sends each line break as CR LF.
        let pair = |(name, value): (_, &String)| {
            format!(
                "{name}={}",
                encoded(&value.replace("\r\n", "\n").replace('\n', "\r\n"))
            )
        };
        self.request(&form.action)
            .method("POST")
            .header("origin", format!("http://{}", self.addr))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(form.fields.iter().map(pair).collect::<Vec<_>>().join("&"))
    }

    pub async fn send(&self, request: &Request) -> Page {
        Page::from_response(
            send_once(self.addr, Protocol::Http1, request)
                .await
                .expect("a page"),
        )
    }

    pub async fn get(&self, path: &str) -> Page {
        self.send(&self.request(path)).await
    }

    /// Sends the form, and follows its redirect.
    pub async fn submit(&self, form: &Form) -> Page {
        let page = self.send(&self.submission(form)).await;
        match page.response.header("location") {
            Some(location) => self.get(location).await,
            None => page,
        }
    }

    /// A new count, once it is complete.
    pub async fn overview(&self) -> Page {
        self.get("/?again").await.expect(303, "");
        self.filled_in("/?poll").await
    }

    pub async fn search(&self, text: &str) -> Page {
        let path = format!("/search?q={}", encoded(text));
        self.get(&format!("{path}&again")).await;
        self.filled_in(&format!("{path}&poll")).await
    }

    /// The key of the only record that a search finds, or leads to.
    pub async fn find(&self, text: &str) -> String {
        let page = self.search(text).await;
        if let Some(location) = page.response.header("location") {
            return location.replace("/records/", crate::record::PREFIX);
        }

        let [key] = page.records("matches").try_into().expect("one match");
        key
    }

    pub async fn filled_in(&self, path: &str) -> Page {
        poll_until(PATIENCE, "the survey ends", async || {
            Some(self.get(path).await).filter(|page| !page.html.contains("<progress"))
        })
        .await
    }

    pub async fn record(&self, key: &str) -> Page {
        self.get(&path_of(key)).await
    }

    /// The form of a record's page, with who, why and `fields` entered.
    pub async fn form(&self, key: &str, fields: &[(&str, &str)]) -> Form {
        let action = fields
            .iter()
            .find(|(name, _)| *name == "action")
            .map_or("", |(_, action)| action);
        self.record(key)
            .await
            .form_for(action)
            .with(&[("by", "ann"), ("note", "ticket 7")])
            .with(fields)
    }

    /// The form of the preview, which makes the change.
    pub async fn preview(&self, key: &str, fields: &[(&str, &str)]) -> Form {
        self.submit(&self.form(key, fields).await)
            .await
            .expect(200, "")
            .form()
    }

    /// Fills in the form and confirms the preview.
    pub async fn change(&self, key: &str, fields: &[(&str, &str)]) -> Page {
        self.submit(&self.preview(key, fields).await).await
    }
}
