const AGAIN = ["in-flight", "store-unavailable", "store-full", "over-share", "execution-unavailable", "body-timeout"];
const REJECTED = [
  "missing-key", "invalid-key", "invalid-scope", "invalid-request", "grpc-not-protected",
  "upgrade-not-protected", "payload-too-large", "mismatch", "misconfigured",
];

/** It may have taken effect. Keep the key, find out, and only then decide. */
export class Unsettled extends Error {}

/** Nothing has run, and sending it again changes nothing. */
export class Rejected extends Error {}

async function post(url, body, headers, timeout) {
  const signal = AbortSignal.timeout(timeout);
  try {
    const answer = await fetch(url, { method: "POST", body, headers, signal, redirect: "manual" });
    return { status: answer.status, headers: answer.headers, content: await answer.text() };
  } catch {
    return null; // the outcome is unknown; the next attempt finds out
  }
}

/** Status, headers and content of the service's answer. `body` is a string or bytes, serialized once. */
export async function send(url, key, body, headers, { patience = 60_000, timeout = 10_000, resent = false } = {}) {
  headers = { ...headers, "Idempotency-Key": key };
  const giveUp = performance.now() + patience;
  for (let attempt = resent ? 1 : 0; ; attempt++) {
    let why = "no answer";
    let least = 0;
    const answer = await post(url, body, headers, timeout);
    if (answer) {
      const { status } = answer;
      // If the outcome is unknown, the answer says nothing, and the next attempt finds out.
      const isUnknown = answer.headers.get("idempotent-outcome") === "unknown";
      const refusal = isUnknown ? null : answer.headers.get("x-idempotency-refusal");
      why = refusal ?? `status ${status}`;
      if (REJECTED.includes(refusal) && attempt === 0) throw new Rejected(why);
      if (refusal !== null && !AGAIN.includes(refusal)) throw new Unsettled(why);
      const isKnown = refusal === null && !isUnknown;
      if (isKnown && [401, 403].includes(status) && attempt > 0) {
        throw new Unsettled(why); // says nothing about earlier attempts
      }
      if (isKnown && status < 500 && ![408, 425, 429].includes(status)) return answer;
      const after = answer.headers.get("retry-after") ?? "";
      least = /^\d+$/.test(after) ? 1000 * Number(after) : 0;
    }
    const pause = least + Math.random() * Math.min(20_000, 500 * 2 ** Math.min(attempt, 10));
    if (performance.now() + pause > giveUp) throw new Unsettled(why);
    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}
