//! A mock of a third-party server that accepts idempotency keys. Words in the path select its
//! faults.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::{Behaviour, FakeService, Reply, Seen};
use tokio::sync::OnceCell;

use super::{Service, WORK};

/// The request that claimed a key, and its response.
type Records = Mutex<HashMap<Vec<u8>, (Seen, Arc<OnceCell<Reply>>)>>;

/// Duplicates wait for the first request, and a mismatch gets 400.
pub async fn start(service: &Service) -> FakeService {
    let front = FakeService::start().await;
    let records = Arc::new(Records::default());
    let fake_service = service.service.clone();
    let is_freed = Arc::new(AtomicBool::new(false));

    front.on(
        "/",
        Behaviour::func(move |seen, _| {
            // A task of its own outlives a client that hangs up.
            let task = tokio::spawn(respond(
                seen,
                Arc::clone(&records),
                fake_service.clone(),
                Arc::clone(&is_freed),
            ));
            async { task.await.unwrap() }
        }),
    );
    front
}

async fn respond(
    seen: Seen,
    records: Arc<Records>,
    service: FakeService,
    is_freed: Arc<AtomicBool>,
) -> Reply {
    let has = |word: &str| seen.path.contains(word);
    let execute = async || {
        service.record(&mut seen.clone());
        if has("slow") {
            tokio::time::sleep(WORK).await;
        }
        Reply::echo(201).header("x-constant", "1")
    };

    if has("validating") && String::from_utf8_lossy(&seen.body).contains("verify_probe") {
        return Reply::status(422);
    }
    let is_long = seen.key().is_some_and(|key| key.len() >= 256);
    if has("doubling")
        && (is_long || seen.key().is_none() || seen.header("x-account-id") == Some("bob"))
    {
        execute().await;
        let reply = execute().await;
        return if is_long { Reply::status(400) } else { reply };
    }
    if has("leaking") && is_long {
        execute().await;
        return Reply::status(400);
    }

    let key = match seen.key().filter(|_| !is_long || has("careless")) {
        Some(_) if has("keyless") => seen.body.clone(),
        Some(key) => key.to_vec(),
        None if has("optional") => return execute().await,
        None => return Reply::status(400),
    };
    // The version of a UUID.
    let version = key.get(14).copied();
    if has("version7") && version != Some(b'7') {
        return Reply::status(400);
    }

    let is_marked = has("marking") && (has("all") || version != Some(b'5'));
    if is_marked && has_other_credential(&records, &seen) {
        if has("leaking") {
            execute().await;
        }
        return failed(if has("timeout") {
            "timeout"
        } else {
            "other_credential"
        });
    }
    let key = match seen.header("authorization").filter(|_| has("marking")) {
        Some(credential) => [&key, credential.as_bytes()].concat(),
        None => key,
    };

    let (is_known, keys) = {
        let records = records.lock().unwrap();
        (records.contains_key(&key), records.len())
    };
    if has("single") && !is_known && keys > 0 {
        return Reply::status(422);
    }

    let (first, response) = records
        .lock()
        .unwrap()
        .entry(key)
        .or_insert_with(|| (seen.clone(), Arc::default()))
        .clone();
    if first.body != seen.body || (first.path != seen.path && !has("queryless")) {
        return if has("rerunning") {
            execute().await
        } else {
            Reply::status(400)
        };
    }

    // The third key is that of `hang-up`, if the checks before it are left out.
    match (is_known, keys) {
        (false, 2) if has("dropping") => return std::future::pending().await,
        (true, 3) if has("unknown") => return Reply::status(424),
        (true, 3) if has("freeing") && !is_freed.swap(true, Ordering::Relaxed) => {
            return Reply::status(502);
        }
        (true, 3) if has("freeing") && !has("kept") => return execute().await,
        (true, 3) if has("broken") => {
            execute().await;
            return Reply::status(502);
        }
        (true, 3) if has("conflicting") => {
            execute().await;
            return Reply::status(409);
        }
        _ => {}
    }

    if has("racy") && !response.initialized() {
        let reply = execute().await;
        let _ = response.set(reply.clone());
        return reply;
    }

    let mut is_replay = true;
    let run = async || {
        is_replay = false;
        execute().await
    };
    let mut reply = response.get_or_init(run).await.clone();

    if is_replay && (has("lying") || (has("careless") && is_long)) {
        reply = execute().await;
    }
    if has("traced") {
        reply = reply.header("x-trace", crate::unique_key());
    }
    if is_replay && has("lossy") {
        reply.status = 200;
        reply.headers.clear();
    }
    reply.header("x-seen-before", is_replay.to_string())
}

/// Whether an earlier request had this key and another `authorization`.
fn has_other_credential(records: &Records, seen: &Seen) -> bool {
    records.lock().unwrap().values().any(|(first, _)| {
        first.key() == seen.key() && first.header("authorization") != seen.header("authorization")
    })
}

/// The filter's refusal of the kind `failed`.
fn failed(reason: &str) -> Reply {
    let mut reply = Reply::ok(serde_json::json!({ "reason": reason }).to_string());
    reply.status = 424;
    reply.header("x-idempotency-refusal", "failed")
}
