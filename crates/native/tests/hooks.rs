//! Runs the hooks against a mock Envoy so that Miri can check their `unsafe` code: `make native-miri`.

#![allow(clippy::indexing_slicing, clippy::unwrap_used, reason = "a test ends by panicking")]

#[path = "../src/abi.rs"]
mod abi;
#[path = "../src/hooks.rs"]
mod hooks;
#[path = "../src/host.rs"]
mod host;
#[path = "../src/logging.rs"]
mod logging;
#[path = "../src/metrics.rs"]
mod metrics;
#[path = "../src/panics.rs"]
mod panics;
#[path = "../src/redis/mod.rs"]
mod redis;
#[path = "../src/seat.rs"]
mod seat;
#[path = "../src/table.rs"]
mod table;

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_void};
use std::mem::transmute;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use self::abi::{Buffer, Line};
use self::hooks::{envoy_dynamic_module_on_http_filter_config_http_callout_done as on_callout_done, *};

/// Envoy with one configuration. The test is its main thread, and its only worker thread.
struct Envoy {
    plugin: Cell<*mut seat::Plugin>,
    calls: (Sender<Call>, Receiver<Call>),
    /// How often the service ran.
    runs: Cell<u32>,
    /// The ids of pending callouts.
    callouts: RefCell<Vec<u64>>,
}

/// An event that the module schedules on an Envoy thread.
enum Call {
    Stream(u64),
    Config(u64),
}

/// A stream, with headers and body chunks indexed by the ABI's type numbers.
struct Http {
    envoy: &'static Envoy,
    module: Cell<*const host::Stream>,
    lines: [RefCell<Vec<[&'static str; 2]>>; 4],
    bodies: [RefCell<Vec<String>>; 4],
    /// What the module answers, or that the service ran and answered.
    reply: RefCell<String>,
    is_over: Cell<bool>,
}

struct Scheduler(Sender<Call>, fn(u64) -> Call);

macro_rules! callbacks {
    ($(fn $($name:ident)|+($($arguments:tt)*) -> $result:ty $body:block)*) => {
        $(callbacks! { $($name)|+, ($($arguments)*), $result, $body })*
    };
    ($($name:ident)|+, $arguments:tt, $result:ty, $body:block) => {$(
        #[unsafe(export_name = concat!("envoy_dynamic_module_callback_", stringify!($name)))]
        unsafe extern "C" fn $name $arguments -> $result $body
    )+};
}

// Valid pointers are declared as references, which are ABI-compatible.
callbacks! {
    fn log(_: u32, text: Buffer) -> () { eprintln!("{}", text_of(text)); }
    fn log_enabled(_: u32) -> bool { true }
    fn get_concurrency() -> u32 { 1 }
    fn http_filter_config_define_counter | http_filter_config_define_gauge | http_filter_config_define_histogram
        (_: &Envoy, _: Buffer, _: *const Buffer, _: usize, id: &mut usize) -> u32 { *id = 1; 0 }
    fn change_metric(_: &Envoy, _: usize, _: *const Buffer, _: usize, _: u64) -> u32 { 0 }

    fn http_get_header(http: &Http, kind: u32, name: Buffer, value: &mut Buffer, _: usize, _: *mut usize) -> bool {
        let (lines, name) = (http.lines[kind as usize].borrow(), text_of(name));
        *value = lines.iter().find(|line| line[0] == name).map_or(Buffer::NONE, |line| Buffer::of(line[1].as_bytes()));
        value.is_some()
    }
    fn http_get_headers_size(http: &Http, kind: u32) -> usize { http.lines[kind as usize].borrow().len() }
    fn http_get_headers(http: &Http, kind: u32, to: *mut Line) -> bool {
        let lines = lend(&http.lines[kind as usize].borrow());
        unsafe { to.copy_from(lines.as_ptr(), lines.len()) };
        true
    }
    fn http_add_header | http_set_header(_: &Http, _: u32, _: Buffer, _: Buffer) -> bool { true }
    fn http_send_response(http: &Http, status: u32, _: *const Line, _: usize, body: Buffer, _: Buffer) -> () {
        http.end(&format!("{status} {}", text_of(body)));
    }
    fn http_send_response_headers(http: &Http, lines: &Line, _: usize, _: bool) -> () {
        http.reply.replace(text_of(lines.value));
        if http.lines[abi::REQUEST_HEADERS as usize].borrow().contains(&["x-reset", "at the head"]) {
            http.end("reset");
        }
    }
    fn http_send_response_data(http: &Http, data: Buffer, _: bool) -> () {
        assert!(!http.is_over.get(), "the filter is destroyed");
        http.end(&format!("{} {}", http.reply.take(), text_of(data)));
    }

    fn http_get_body_size(http: &Http, kind: u32) -> usize { http.bodies[kind as usize].borrow().concat().len() }
    fn http_get_body_chunks_size(http: &Http, kind: u32) -> usize { http.bodies[kind as usize].borrow().len() }
    fn http_get_body_chunks(http: &Http, kind: u32, to: *mut Buffer) -> bool {
        let chunks: Vec<_> = http.bodies[kind as usize].borrow().iter().map(|piece| Buffer::of(piece.as_bytes())).collect();
        unsafe { to.copy_from(chunks.as_ptr(), chunks.len()) };
        true
    }
    fn http_received_buffered_request_body | http_received_buffered_response_body(_: &Http) -> bool { false }
    fn http_get_metadata_string(_: &Http, _: u32, _: Buffer, _: Buffer, _: *mut Buffer) -> bool { false }
    fn http_get_metadata_bool(_: &Http, _: u32, _: Buffer, _: Buffer, _: *mut bool) -> bool { false }
    fn http_get_metadata_keys_count(_: &Http, _: u32, _: Buffer) -> usize { 0 }
    fn http_set_filter_state_bytes(_: &Http, _: Buffer, _: Buffer) -> bool { true }
    fn http_get_filter_state_bytes(_: &Http, _: Buffer, _: *mut Buffer) -> bool { false }
    fn http_filter_config_http_callout
        (envoy: &Envoy, id: &mut u64, _: Buffer, _: *const Line, _: usize, _: Buffer, _: u64) -> u32
    {
        envoy.runs.update(|count| count + 1);
        *id = envoy.runs.get().into();
        envoy.callouts.borrow_mut().push(*id);
        abi::CALLOUT_IS_SENT
    }
    fn http_filter_config_scheduler_new(envoy: &Envoy) -> Box<Scheduler> {
        Box::new(Scheduler(envoy.calls.0.clone(), Call::Config))
    }
    fn http_filter_scheduler_new(http: &Http) -> Box<Scheduler> {
        Box::new(Scheduler(http.envoy.calls.0.clone(), Call::Stream))
    }
    fn http_filter_config_scheduler_commit | http_filter_scheduler_commit(scheduler: &Scheduler, event: u64) -> () {
        scheduler.0.send(scheduler.1(event)).unwrap();
    }
    fn http_filter_config_scheduler_delete | http_filter_scheduler_delete(_: Box<Scheduler>) -> () {}
    fn http_filter_get_attribute_string(http: &Http, attribute: u32, value: &mut Buffer) -> bool {
        let is_answered = !http.lines[abi::RESPONSE_HEADERS as usize].borrow().is_empty();
        *value = Buffer::of(if is_answered { "via_upstream" } else { "downstream_remote_disconnect" });
        attribute == abi::RESPONSE_CODE_DETAILS
    }
    fn http_filter_get_attribute_int(_: &Http, attribute: u32, value: &mut u64) -> bool {
        *value = u64::from(attribute == abi::UPSTREAM_REQUEST_ATTEMPT_COUNT);
        true
    }
    fn http_filter_continue_decoding(http: &Http) -> () { http.envoy.runs.update(|count| count + 1); }
    fn http_filter_continue_encoding(_: &Http) -> () {}
    fn http_filter_get_worker_index(_: &Http) -> u32 { 0 }
}

/// The functions that the module looks up: those of Envoy 1.39.
unsafe fn dlsym(_: *mut c_void, name: *const c_char) -> *mut c_void {
    let is_of_metrics = unsafe { CStr::from_ptr(name) }.to_str().unwrap().contains("http_filter_config_");
    if is_of_metrics { change_metric as *mut c_void } else { std::ptr::null_mut() }
}

/// Makes this thread panic when it next reaches `place`.
fn plant(place: &str) {
    panics::PLANTED.set(Some(place.into()));
}

fn has_panicked() -> bool {
    panics::PLANTED.take().is_none()
}

fn text_of(buffer: Buffer) -> String {
    String::from_utf8(unsafe { buffer.bytes() }.to_vec()).unwrap()
}

fn lend(lines: &[[&'static str; 2]]) -> Vec<Line> {
    let lend = |line: &[&str; 2]| line.map(|text| Buffer::of(text.as_bytes()));
    lines.iter().map(lend).map(|[name, value]| Line { name, value }).collect()
}

impl Http {
    /// Returns the Envoy and module pointers that the stream hooks take.
    fn sides(&self) -> (abi::Filter, *const host::Stream) {
        unsafe { (transmute::<&Self, abi::Filter>(self), self.module.get()) }
    }

    /// Completes and destroys the stream while the module is still sending its response.
    fn end(&self, reply: &str) {
        if !self.is_over.replace(true) {
            self.reply.replace(reply.to_owned());
            let (filter, module) = self.sides();
            unsafe { envoy_dynamic_module_on_http_filter_stream_complete(filter, module) };
            unsafe { envoy_dynamic_module_on_http_filter_destroy(module) };
        }
    }

    /// Delivers body chunks. Returns whether the module continues.
    fn receive(&self, kinds: abi::Body, pieces: &[&str], hook: impl Fn(bool) -> u32) -> bool {
        let [buffered, received] = [kinds.0, kinds.1].map(|kind| &self.bodies[kind as usize]);
        let mut goes_on = false;
        for (at, piece) in pieces.iter().enumerate().take_while(|_| !self.is_over.get()) {
            received.replace(vec![(*piece).to_owned()]);
            goes_on = hook(at + 1 == pieces.len()) == abi::CONTINUE;
            buffered.borrow_mut().extend(received.take().into_iter().filter(|_| !goes_on));
        }
        goes_on && !self.is_over.get()
    }

    /// Delivers the request body. Returns whether the service runs.
    fn send(&self, pieces: &[&str]) -> bool {
        let (filter, module) = self.sides();
        let hook = |end| unsafe { envoy_dynamic_module_on_http_filter_request_body(filter, module, end) };
        let runs = self.receive(abi::REQUEST_BODY, pieces, hook);
        self.envoy.runs.update(|count| count + u32::from(runs));
        runs
    }

    /// Delivers the service's response.
    fn respond(&self) {
        let (filter, module) = self.sides();
        self.lines[abi::RESPONSE_HEADERS as usize].replace(vec![[":status", "201"]]);
        unsafe { envoy_dynamic_module_on_http_filter_response_headers(filter, module, false) };
        let hook = |end| unsafe { envoy_dynamic_module_on_http_filter_response_body(filter, module, end) };
        self.receive(abi::RESPONSE_BODY, &["pa", "id"], hook);
        self.end("ran");
    }

    /// Runs scheduled events until the stream has a response.
    fn answer(&self) -> String {
        let (filter, module) = self.sides();
        while !self.is_over.get() {
            match self.envoy.calls.1.recv_timeout(Duration::from_secs(20)).unwrap() {
                Call::Stream(event) => unsafe {
                    envoy_dynamic_module_on_http_filter_scheduled(filter, module, event)
                },
                Call::Config(event) => self.envoy.execute(event),
            }
        }
        self.reply.borrow().clone()
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        if !self.is_over.get() {
            unsafe { envoy_dynamic_module_on_http_filter_destroy(self.module.get()) };
        }
    }
}

impl Envoy {
    fn start(table: &str, rule: &str) -> &'static Self {
        envoy_dynamic_module_on_program_init();
        // The module's own hook would hide why a test fails.
        drop(std::panic::take_hook());
        let json = format!(
            r#"{{"store": {{"shared_data": {{"namespace": "{table}"}}}}, "execute_cluster": "execution", "rules": [
                {{"name": "all", "match": {{"path": {{"prefix": "/"}}}}, "scope": "shared", "execute_timeout": "9s"{rule}}}]}}"#
        );
        let (plugin, runs, callouts) = Default::default();
        let envoy: &Self = Box::leak(Box::new(Self { plugin, calls: channel(), runs, callouts }));
        let config = unsafe { transmute::<&Self, abi::Config>(envoy) };
        let (name, json) = (Buffer::of(b"filter"), Buffer::of(json.as_bytes()));
        let plugin = unsafe { envoy_dynamic_module_on_http_filter_config_new(config, name, json) };
        envoy.plugin.set(plugin.cast_mut().cast());
        envoy
    }

    fn end(&self) {
        unsafe { envoy_dynamic_module_on_http_filter_config_destroy(self.plugin.get()) };
    }

    /// Delivers the request headers.
    fn post(&'static self, key: &'static str, panics_in: &'static str) -> Rc<Http> {
        let ((module, lines, bodies), (reply, is_over)) = Default::default();
        let http = Rc::new(Http { envoy: self, module, lines, bodies, reply, is_over });
        let [method, path, host] = [[":method", "POST"], [":path", "/"], [":authority", "a"]];
        let lines = vec![method, path, host, ["idempotency-key", key]];
        plant(panics_in);
        http.lines[abi::REQUEST_HEADERS as usize].replace(lines);
        let (filter, plugin) = unsafe { (transmute::<&Http, abi::Filter>(&*http), &*self.plugin.get()) };
        let stream = unsafe { envoy_dynamic_module_on_http_filter_new(plugin, filter) };
        http.module.set(stream);
        let (filter, module) = http.sides();
        unsafe { envoy_dynamic_module_on_http_filter_request_headers(filter, module, false) };
        http
    }

    /// Sends a whole request and returns the reply.
    fn ask(&'static self, key: &'static str, pieces: &[&str]) -> String {
        let http = self.post(key, "");
        if http.send(pieces) {
            http.respond();
        }
        http.answer()
    }

    /// Lets the module send its callouts on the main thread, and answers them.
    fn execute(&self, event: u64) {
        let (config, plugin) = unsafe { (transmute::<&Self, abi::Config>(self), &*self.plugin.get()) };
        envoy_dynamic_module_on_http_filter_config_scheduled(config, plugin, event);
        let head = lend(&[[":status", "201"], ["x-idempotency-execution-details", "via_upstream"]]);
        let body = [Buffer::of(b"pa"), Buffer::of(b"id")];
        for id in self.callouts.take() {
            unsafe { on_callout_done(config, plugin, id, 0, head.as_ptr(), 2, body.as_ptr(), 2) };
        }
    }
}

#[test]
fn a_request_in_pieces_runs_once_and_its_retry_is_replayed() {
    let envoy = Envoy::start("pieces", "");
    let first = envoy.post("a", "");
    assert!(first.send(&["amount", "=", "1"]));
    assert!(envoy.ask("a", &["amount=1"]).starts_with("409 "));
    first.respond();
    assert_eq!(envoy.ask("a", &["amount=", "1"]), "201 paid");
    assert!(envoy.ask("a", &["amount=2"]).starts_with("422 "));
    assert_eq!(envoy.runs.get(), 1);
}

#[test]
fn a_request_whose_client_leaves_runs_once_at_most() {
    let envoy = Envoy::start("aborts", "");
    for (key, pieces, is_told, retried) in
        [("a", 0, true, "ran"), ("b", 1, true, "424 "), ("c", 0, false, "ran"), ("d", 1, false, "409 ")]
    {
        let http = envoy.post(key, "");
        http.send(&["1"][..pieces]);
        // Envoy may destroy a stream without completing it.
        if is_told {
            http.end("");
        }
        drop(http);
        assert!(envoy.ask(key, &["1"]).starts_with(retried), "{key}");
    }
    assert_eq!(envoy.runs.get(), 4);
}

#[test]
fn a_duplicate_that_waits_is_woken_by_the_clock() {
    let envoy = Envoy::start("waits", r#", "in_flight": "wait""#);
    let [first, second] = [(); 2].map(|()| envoy.post("a", ""));
    assert_eq!([first.send(&["1"]), second.send(&["1"])], [true, false]);
    first.respond();
    assert_eq!((second.answer().as_str(), envoy.runs.get()), ("201 paid", 1));
}

#[test]
fn a_detached_request_is_sent_by_the_main_thread() {
    let envoy = Envoy::start("detached", r#", "execution": "detached""#);
    assert_eq!([(); 2].map(|()| envoy.ask("a", &["1"])), ["201 paid"; 2]);
    assert_eq!(envoy.runs.get(), 1);
}

#[test]
fn a_callback_sends_and_answers_a_bounded_number_of_requests() {
    for (table, do_clients_leave) in [("bounded", false), ("bounded_without_clients", true)] {
        let envoy = Envoy::start(table, r#", "execution": "detached", "max_response_body_bytes": 1024"#);
        let keys: Vec<&str> = (0..140).map(|number| &*number.to_string().leak()).collect();
        let streams: Vec<_> = keys.iter().map(|key| envoy.post(key, "")).collect();
        assert!(streams.iter().all(|http| !http.send(&["1"])));
        let open = || streams.iter().filter(|http| !http.is_over.get());
        while open().count() > 0 {
            let (runs, waiting) = (envoy.runs.get(), open().count());
            match envoy.calls.1.recv_timeout(Duration::from_secs(20)).unwrap() {
                Call::Stream(event) => {
                    let (filter, module) = open().next_back().unwrap().sides();
                    unsafe { envoy_dynamic_module_on_http_filter_scheduled(filter, module, event) };
                }
                Call::Config(event) => envoy.execute(event),
            }
            assert!(envoy.runs.get() - runs <= 64 && waiting - open().count() <= 64, "{table}");
            if do_clients_leave && envoy.runs.get() == 140 {
                open().for_each(|http| http.end("left"));
            }
        }
        while let Ok(call) = envoy.calls.1.try_recv() {
            if let Call::Config(event) = call {
                envoy.execute(event);
            }
        }
        assert!(do_clients_leave || streams.iter().all(|http| *http.reply.borrow() == "201 paid"));
        // The last answers were the last to be delivered.
        assert!(keys.iter().rev().all(|key| envoy.ask(key, &["1"]) == "201 paid"), "{table}");
        assert_eq!(envoy.runs.get(), 140, "{table}");
    }
}

#[test]
fn streams_may_outlive_their_configuration() {
    let [old, new] = [(); 2].map(|()| Envoy::start("ends", ""));
    let [sent, unsent] = ["a", "b"].map(|key| old.post(key, ""));
    assert!(sent.send(&["1"]));
    old.end();
    sent.respond();
    assert!(!unsent.send(&["1"]) && unsent.answer().starts_with("503 "));
    assert!(new.ask("a", &["1"]).starts_with("409 "));
    assert_eq!((&*new.ask("b", &["1"]), old.runs.get(), new.runs.get()), ("ran", 1, 1));
}

#[test]
fn a_panic_in_a_hook_costs_one_request() {
    let envoy = Envoy::start("panics", "");
    for (hook, reply, retried, runs) in [
        ("request_headers", "503 ", "ran", 1),
        ("request_body", "503 ", "ran", 2),
        ("response_headers", "ran", "409 ", 3),
        ("response_body", "ran", "409 ", 4),
        ("stream_complete", "ran", "201 paid", 5),
        ("filter_new", "503 ", "ran", 6),
    ] {
        let http = envoy.post(hook, hook);
        if http.send(&["1"]) {
            http.respond();
        }
        let is_as_expected =
            http.answer() == reply && has_panicked() && envoy.ask(hook, &["1"]).starts_with(retried);
        assert_eq!((is_as_expected, envoy.runs.get()), (true, runs), "{hook}");
    }
}

#[test]
fn a_stream_may_be_destroyed_by_the_head_of_its_replay() {
    let envoy = Envoy::start("resets", "");
    assert_eq!(envoy.ask("a", &["1"]), "ran");
    let retry = envoy.post("a", "");
    retry.lines[abi::REQUEST_HEADERS as usize].borrow_mut().push(["x-reset", "at the head"]);
    retry.send(&["1"]);
    assert_eq!((&*retry.answer(), &*envoy.ask("a", &["1"]), envoy.runs.get()), ("reset", "201 paid", 1));
}

#[test]
fn a_panic_about_one_callout_leaves_the_others_their_answers() {
    for (place, runs) in [("config_scheduled", 1), ("callout_done", 2), ("answer", 2)] {
        let envoy = Envoy::start(place, r#", "execution": "detached""#);
        let [hit, other] = ["a", "b"].map(|key| envoy.post(key, ""));
        assert!(!hit.send(&["1"]) && !other.send(&["1"]));
        plant(place);
        assert_eq!(other.answer(), "201 paid", "{place}");
        assert!(hit.answer().starts_with('5') && has_panicked(), "{place}: {}", hit.answer());
        assert!(envoy.ask("a", &["1"]).starts_with("424 "), "{place}");
        assert_eq!((&*envoy.ask("b", &["1"]), envoy.runs.get()), ("201 paid", runs), "{place}");
    }
}

#[test]
fn a_panic_while_a_configuration_begins_or_ends_costs_no_record() {
    let old = Envoy::start("configurations", "");
    assert_eq!(old.ask("a", &["1"]), "ran");
    plant("config_new");
    assert!(Envoy::start("configurations", "").plugin.get().is_null() && has_panicked());
    plant("config_destroy");
    old.end();
    assert!(has_panicked());
    let new = Envoy::start("configurations", "");
    assert_eq!((&*new.ask("a", &["1"]), old.runs.get(), new.runs.get()), ("201 paid", 1, 0));
}
