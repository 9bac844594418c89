//! A mock Envoy: it exports the functions that the module calls, and calls the module's hooks.

use std::cell::{Cell, RefCell};
use std::ffi::{CStr, c_char, c_void};
use std::mem::transmute;
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

use crate::abi::{self, Buffer, Line};
use crate::callout_hooks::*;
use crate::hooks::*;
use crate::panics;
use crate::plugin::Plugin;
use crate::stream_handle::StreamHandle;

/// Envoy with one configuration. The test is its main thread, and its only worker thread.
pub struct Envoy {
    pub plugin: Cell<*mut Plugin>,
    pub calls: (Sender<Call>, Receiver<Call>),
    /// How often the service ran.
    pub runs: Cell<u32>,
    /// The ids of pending callouts.
    callouts: RefCell<Vec<u64>>,
    /// How callouts are answered.
    pub response: RefCell<Vec<Part>>,
    /// How many callouts the module has reset.
    pub resets: Cell<u32>,
}

/// A part of a callout's response.
pub enum Part {
    Head,
    Body(Vec<&'static [u8]>),
    Trailers(&'static [[&'static str; 2]]),
    Complete,
    Reset,
}

/// An event that the module schedules on an Envoy thread.
pub enum Call {
    Stream(u64),
    Config(u64),
}

/// A stream, with headers and body chunks indexed by the ABI's type numbers.
pub struct Http {
    envoy: &'static Envoy,
    module: Cell<*const StreamHandle>,
    pub lines: [RefCell<Vec<[&'static str; 2]>>; 4],
    bodies: [RefCell<Vec<String>>; 4],
    /// What the module answers, or that the service ran and answered.
    pub reply: RefCell<String>,
    pub is_over: Cell<bool>,
}

/// The module's way to schedule an event: the queue, and the kind of `Call` that it makes.
struct Scheduler(Sender<Call>, fn(u64) -> Call);

/// Exports each function as `envoy_dynamic_module_callback_NAME`. Names joined by `|` share a body.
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
        *value = lines.iter().find(|line| line[0] == name).map_or(Buffer::NONE, |line| Buffer::from_bytes(line[1].as_bytes()));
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
    fn http_send_response_trailers(http: &Http, _: *const Line, _: usize) -> () {
        assert!(!http.is_over.get(), "the filter is destroyed");
    }
    fn http_send_response_data(http: &Http, data: Buffer, _: bool) -> () {
        assert!(!http.is_over.get(), "the filter is destroyed");
        http.end(&format!("{} {}", http.reply.take(), text_of(data)));
    }

    fn http_get_body_size(http: &Http, kind: u32) -> usize { http.bodies[kind as usize].borrow().concat().len() }
    fn http_get_body_chunks_size(http: &Http, kind: u32) -> usize { http.bodies[kind as usize].borrow().len() }
    fn http_get_body_chunks(http: &Http, kind: u32, to: *mut Buffer) -> bool {
        let chunks: Vec<_> = http.bodies[kind as usize].borrow().iter().map(|piece| Buffer::from_bytes(piece.as_bytes())).collect();
        unsafe { to.copy_from(chunks.as_ptr(), chunks.len()) };
        true
    }
    fn http_received_buffered_request_body | http_received_buffered_response_body(_: &Http) -> bool { false }
    fn http_get_metadata_string(_: &Http, _: u32, _: Buffer, _: Buffer, _: *mut Buffer) -> bool { false }
    fn http_get_metadata_bool(_: &Http, _: u32, _: Buffer, _: Buffer, _: *mut bool) -> bool { false }
    fn http_get_metadata_keys_count(_: &Http, _: u32, _: Buffer) -> usize { 0 }
    fn http_set_filter_state_bytes(_: &Http, _: Buffer, _: Buffer) -> bool { true }
    fn http_get_filter_state_bytes(_: &Http, _: Buffer, _: *mut Buffer) -> bool { false }
    fn http_filter_config_start_http_stream
        (envoy: &Envoy, id: &mut u64, _: Buffer, _: *const Line, _: usize, _: Buffer, _: bool, _: u64) -> u32
    {
        envoy.runs.update(|count| count + 1);
        *id = envoy.runs.get().into();
        envoy.callouts.borrow_mut().push(*id);
        abi::CALLOUT_IS_SENT
    }
    fn http_filter_config_reset_http_stream(envoy: &Envoy, id: u64) -> () {
        envoy.resets.update(|count| count + 1);
        envoy.send_part(id, &Part::Reset);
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
        *value = Buffer::from_bytes(if is_answered { "via_upstream" } else { "downstream_remote_disconnect" });
        attribute == abi::RESPONSE_CODE_DETAILS
    }
    fn http_get_cluster_name(_: &Http, name: &mut Buffer) -> bool {
        *name = Buffer::from_bytes("service");
        true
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
pub unsafe fn dlsym(_: *mut c_void, name: *const c_char) -> *mut c_void {
    let is_of_metrics = unsafe { CStr::from_ptr(name) }
        .to_str()
        .unwrap()
        .contains("http_filter_config_");
    if is_of_metrics {
        change_metric as *mut c_void
    } else {
        std::ptr::null_mut()
    }
}

/// Makes this thread panic when it next reaches `place`.
pub fn plant(place: &str) {
    panics::PLANTED.set(Some(place.into()));
}

/// Whether the panic that was planted has happened.
pub fn has_panicked() -> bool {
    panics::PLANTED.take().is_none()
}

fn text_of(buffer: Buffer) -> String {
    String::from_utf8(unsafe { buffer.bytes() }.to_vec()).unwrap()
}

/// The lines in the ABI's form, which points into the texts.
fn lend(lines: &[[&'static str; 2]]) -> Vec<Line> {
    let lend = |line: &[&str; 2]| line.map(|text| Buffer::from_bytes(text.as_bytes()));
    lines
        .iter()
        .map(lend)
        .map(|[name, value]| Line { name, value })
        .collect()
}

impl Http {
    /// Returns the Envoy and module pointers that the stream hooks take.
    pub fn sides(&self) -> (abi::Filter, *const StreamHandle) {
        unsafe { (transmute::<&Self, abi::Filter>(self), self.module.get()) }
    }

    /// Completes and destroys the stream with this reply, even while the module is still sending
    /// its response.
    pub fn end(&self, reply: &str) {
        if !self.is_over.replace(true) {
            self.reply.replace(reply.to_owned());
            let (filter, module) = self.sides();
            unsafe { envoy_dynamic_module_on_http_filter_stream_complete(filter, module) };
            unsafe { envoy_dynamic_module_on_http_filter_destroy(module) };
        }
    }

    /// Delivers body chunks to `hook`, and buffers those that it holds. Returns whether the module
    /// continues.
    fn receive(&self, kinds: abi::Body, pieces: &[&str], hook: impl Fn(bool) -> u32) -> bool {
        let [buffered, received] =
            [kinds.buffered, kinds.received].map(|kind| &self.bodies[kind as usize]);
        let mut goes_on = false;
        for (at, piece) in pieces
            .iter()
            .enumerate()
            .take_while(|_| !self.is_over.get())
        {
            received.replace(vec![(*piece).to_owned()]);
            goes_on = hook(at + 1 == pieces.len()) == abi::CONTINUE;
            buffered
                .borrow_mut()
                .extend(received.take().into_iter().filter(|_| !goes_on));
        }
        goes_on && !self.is_over.get()
    }

    /// Delivers the request body. Returns whether the service runs.
    pub fn send(&self, pieces: &[&str]) -> bool {
        let (filter, module) = self.sides();
        let hook =
            |end| unsafe { envoy_dynamic_module_on_http_filter_request_body(filter, module, end) };
        let runs = self.receive(abi::REQUEST_BODY, pieces, hook);
        self.envoy.runs.update(|count| count + u32::from(runs));
        runs
    }

    /// Delivers the service's response, `201 paid`. The stream's own reply is then `ran`.
    pub fn respond(&self) {
        let (filter, module) = self.sides();
        self.lines[abi::RESPONSE_HEADERS as usize].replace(vec![[":status", "201"]]);
        unsafe { envoy_dynamic_module_on_http_filter_response_headers(filter, module, false) };
        let hook =
            |end| unsafe { envoy_dynamic_module_on_http_filter_response_body(filter, module, end) };
        self.receive(abi::RESPONSE_BODY, &["pa", "id"], hook);
        self.end("ran");
    }

    /// Runs scheduled events until the stream has a response.
    pub fn answer(&self) -> String {
        self.run_until(|| self.is_over.get());
        self.reply.borrow().clone()
    }

    /// Runs scheduled events, for which the stream must stay open.
    pub fn run_until(&self, is_done: impl Fn() -> bool) {
        let (filter, module) = self.sides();
        while !is_done() {
            match self
                .envoy
                .calls
                .1
                .recv_timeout(Duration::from_secs(20))
                .unwrap()
            {
                Call::Stream(event) => unsafe {
                    envoy_dynamic_module_on_http_filter_scheduled(filter, module, event)
                },
                Call::Config(event) => self.envoy.execute(event),
            }
        }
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
    /// Loads one rule on the embedded table `table`. `rule` is more of its JSON, after a comma.
    pub fn start(table: &str, rule: &str) -> &'static Self {
        envoy_dynamic_module_on_program_init();
        // The module's own hook would hide why a test fails.
        drop(std::panic::take_hook());
        let json = format!(
            r#"{{"store": {{"shared_data": {{"namespace": "{table}"}}}}, "execute_cluster": "execution", "rules": [
                {{"name": "all", "match": {{"path": {{"prefix": "/"}}}}, "scope": "shared", "execute_timeout": "9s"{rule}}}]}}"#
        );

        let (plugin, runs, callouts, resets) = Default::default();
        let response = vec![Part::Head, Part::Body(vec![b"pa", b"id"]), Part::Complete].into();
        let envoy: &Self = Box::leak(Box::new(Self {
            plugin,
            calls: channel(),
            runs,
            callouts,
            response,
            resets,
        }));

        let config = unsafe { transmute::<&Self, abi::Config>(envoy) };
        let (name, json) = (
            Buffer::from_bytes(b"filter"),
            Buffer::from_bytes(json.as_bytes()),
        );
        let plugin = unsafe { envoy_dynamic_module_on_http_filter_config_new(config, name, json) };
        envoy.plugin.set(plugin.cast_mut().cast());
        envoy
    }

    /// Destroys the configuration.
    pub fn end(&self) {
        unsafe { envoy_dynamic_module_on_http_filter_config_destroy(self.plugin.get()) };
    }

    /// Delivers the request headers. The module panics at the place `panics_in`, unless that is
    /// empty.
    pub fn post(&'static self, key: &'static str, panics_in: &'static str) -> Rc<Http> {
        let ((module, lines, bodies), (reply, is_over)) = Default::default();
        let http = Rc::new(Http {
            envoy: self,
            module,
            lines,
            bodies,
            reply,
            is_over,
        });

        let [method, path, host] = [[":method", "POST"], [":path", "/"], [":authority", "a"]];
        let lines = vec![method, path, host, ["idempotency-key", key]];
        plant(panics_in);
        http.lines[abi::REQUEST_HEADERS as usize].replace(lines);

        let (filter, plugin) =
            unsafe { (transmute::<&Http, abi::Filter>(&*http), &*self.plugin.get()) };
        let stream = unsafe { envoy_dynamic_module_on_http_filter_new(plugin, filter) };
        http.module.set(stream);
        let (filter, module) = http.sides();
        unsafe { envoy_dynamic_module_on_http_filter_request_headers(filter, module, false) };
        http
    }

    /// Sends a whole request and returns the reply.
    pub fn ask(&'static self, key: &'static str, pieces: &[&str]) -> String {
        let http = self.post(key, "");
        if http.send(pieces) {
            http.respond();
        }
        http.answer()
    }

    /// Lets the module send its callouts on the main thread, and answers them.
    pub fn execute(&self, event: u64) {
        let (config, plugin) =
            unsafe { (transmute::<&Self, abi::Config>(self), &*self.plugin.get()) };
        envoy_dynamic_module_on_http_filter_config_scheduled(config, plugin, event);
        for id in self.callouts.take() {
            let resets = self.resets.get();
            for part in self
                .response
                .borrow()
                .iter()
                .take_while(|_| self.resets.get() == resets)
            {
                self.send_part(id, part);
            }
        }
    }

    /// Delivers one part of the response to the callout with this number.
    pub fn send_part(&self, id: u64, part: &Part) {
        let (config, plugin) =
            unsafe { (transmute::<&Self, abi::Config>(self), &*self.plugin.get()) };
        match part {
            Part::Head => unsafe {
                let head = lend(&[
                    [":status", "201"],
                    ["x-idempotency-execution-details", "via_upstream"],
                ]);
                let hook = envoy_dynamic_module_on_http_filter_config_http_stream_headers;
                hook(config, plugin, id, head.as_ptr(), head.len(), false);
            },
            Part::Body(chunks) => unsafe {
                let chunks: Vec<_> = chunks
                    .iter()
                    .map(|chunk| Buffer::from_bytes(*chunk))
                    .collect();
                let first = if chunks.is_empty() {
                    std::ptr::null()
                } else {
                    chunks.as_ptr()
                };
                let hook = envoy_dynamic_module_on_http_filter_config_http_stream_data;
                hook(config, plugin, id, first, chunks.len(), false);
            },
            Part::Trailers(lines) => unsafe {
                let lines = lend(lines);
                let hook = envoy_dynamic_module_on_http_filter_config_http_stream_trailers;
                hook(config, plugin, id, lines.as_ptr(), lines.len());
            },
            Part::Complete => {
                envoy_dynamic_module_on_http_filter_config_http_stream_complete(config, plugin, id)
            }
            Part::Reset => {
                envoy_dynamic_module_on_http_filter_config_http_stream_reset(config, plugin, id, 0)
            }
        }
    }
}
