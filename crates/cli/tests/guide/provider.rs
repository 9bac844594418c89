//! A payment provider that records each charge. It has no idempotency of its own, so a repeated
//! call charges again, unless its reference is cancelled.
//!
//! The service identifies each charge by a reference. `/charge` and `/cancel` answer with its
//! state: paid, declined or cancelled. The gates let a test hold a call before or after its effect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use testkit::{Behaviour, FakeService, Reply};

use super::network::{Gates, Point};

/// The amount that no card covers.
pub const TOO_MUCH: u32 = 1_000_000;

pub struct Provider {
    pub service: FakeService,
    books: Arc<Mutex<Books>>,
}

#[derive(Default)]
struct Books {
    /// The order of each reference whose charge was asked for.
    orders: BTreeMap<String, String>,
    /// The final state of each reference.
    states: BTreeMap<String, &'static str>,
    /// The order and the reference of each charge that was made.
    charges: Vec<(String, String)>,
    /// The order of each charge that came after its cancellation.
    refused: Vec<String>,
    /// Orders whose cancellation gets no final state.
    undecided: BTreeSet<String>,
}

impl Provider {
    pub async fn start(gates: Gates) -> Self {
        let (service, books) = (FakeService::start().await, Arc::<Mutex<Books>>::default());
        let shared = Arc::clone(&books);
        let behaviour = Behaviour::func(move |seen, _| {
            let (books, gates) = (Arc::clone(&shared), gates.clone());
            let call: Value = serde_json::from_slice(&seen.body).unwrap();
            // A task of its own, because a call takes effect even if its caller has died.
            let state = tokio::spawn(async move {
                match seen.path.as_str() {
                    "/charge" => charge(&call, &books, &gates).await,
                    "/cancel" => cancel(&call, &books, &gates).await,
                    path => panic!("{path}"),
                }
            });
            async move { Reply::ok(json!({"state": state.await.unwrap()}).to_string()) }
        });
        service.on("/", behaviour);
        Self { service, books }
    }

    /// The references under which the order was charged.
    pub fn charges(&self, order: &str) -> Vec<String> {
        let books = self.books.lock().unwrap();
        books
            .charges
            .iter()
            .filter(|(of, _)| of == order)
            .map(|(_, reference)| reference.clone())
            .collect()
    }

    pub fn total_charges(&self) -> usize {
        self.books.lock().unwrap().charges.len()
    }

    /// The order of each charge that came after its cancellation.
    pub fn refused(&self) -> Vec<String> {
        self.books.lock().unwrap().refused.clone()
    }

    /// While it is undecided, the provider answers a cancellation of the order with `processing`.
    pub fn set_undecided(&self, order: &str, is_undecided: bool) {
        let undecided = &mut self.books.lock().unwrap().undecided;
        if is_undecided {
            undecided.insert(order.to_owned());
        } else {
            undecided.remove(order);
        }
    }
}

/// Charges the card, unless the reference is cancelled or the amount is `TOO_MUCH`.
async fn charge(call: &Value, books: &Mutex<Books>, gates: &Gates) -> &'static str {
    let [reference, order] =
        ["reference", "order"].map(|name| call[name].as_str().unwrap().to_owned());
    books
        .lock()
        .unwrap()
        .orders
        .insert(reference.clone(), order.clone());
    gates.pass(&order, Point::BeforeCharge).await;
    let state = {
        let mut books = books.lock().unwrap();
        let state = if books.states.get(&reference) == Some(&"cancelled") {
            books.refused.push(order.clone());
            "cancelled"
        } else if call["amount"] == TOO_MUCH {
            "declined"
        } else {
            books.charges.push((order.clone(), reference.clone()));
            "paid"
        };
        books.states.insert(reference, state);
        state
    };
    gates.pass(&order, Point::AfterCharge).await;
    state
}

/// Cancels a reference that has no state yet. Any other keeps its state, which is the answer.
async fn cancel(call: &Value, books: &Mutex<Books>, gates: &Gates) -> &'static str {
    let reference = call["reference"].as_str().unwrap();
    let order = books
        .lock()
        .unwrap()
        .orders
        .get(reference)
        .cloned()
        .unwrap_or_default();
    gates.pass(&order, Point::BeforeCancel).await;
    let mut books = books.lock().unwrap();
    if books.undecided.contains(&order) {
        return "processing";
    }
    books
        .states
        .entry(reference.to_owned())
        .or_insert("cancelled")
}
