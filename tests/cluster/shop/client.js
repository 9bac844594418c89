// The ledger of executions, and clients that retry as an SDK does. The test controls both on port 9090.
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const http = require("node:http");
const http2 = require("node:http2");
const https = require("node:https");
const readline = require("node:readline");
const { json, text } = require("node:stream/consumers");
const { setTimeout: sleep } = require("node:timers/promises");

const RETRIED = [0, 409, 500, 502, 503, 504];
const CALLER = { "x-account-id": "alice", authorization: "Bearer alice" };
const COMMANDS_PER_SECOND = 5;
const ledger = new Map();
const runs = (key) => ledger.get(key)?.size ?? 0;
const closedKeys = new Set();
const spans = [];
let load;
let held;

// The status is 0 without a response.
function send({ url, host, key, method = "POST", headers = {}, body = "{}", timeout = 40, agent = false }) {
  const all = { host, ...CALLER, "idempotency-key": key, "content-type": "application/json", ...headers };
  const options = { method, headers: all, agent, servername: host, rejectUnauthorized: false, signal: AbortSignal.timeout(timeout * 1000) };
  return new Promise((resolve) => {
    const failed = (error) => resolve({ status: 0, headers: {}, body: error.code });
    const answered = (response) => text(response).then((body) => resolve({ status: response.statusCode, headers: response.headers, body }), failed);
    (url.startsWith("https") ? https : http).request(url, options, answered).on("error", failed).end(method === "POST" ? Buffer.from(body) : undefined);
  });
}

// The status is that of gRPC, or null without one.
function call({ url, host, key, delay, timeout = 40 }) {
  const { origin, pathname } = new URL(url);
  const session = http2.connect(origin, { servername: host, rejectUnauthorized: false }).on("error", () => {});
  const head = { ":method": "POST", ":path": pathname, ":authority": host, "content-type": "application/grpc", te: "trailers" };
  const stream = session.request({ ...head, ...CALLER, "idempotency-key": key, "x-delay": delay }, { signal: AbortSignal.timeout(timeout * 1000) });
  const answer = { status: null, body: "" };
  const note = (headers) => (answer.status = headers["grpc-status"] ?? answer.status);
  stream.on("response", note).on("trailers", note).on("error", () => {});
  stream.on("data", (data) => (answer.body += data.toString("hex"))).end(Buffer.alloc(5));
  return new Promise((resolve) => stream.on("close", () => resolve(answer))).finally(() => session.destroy());
}

// One agent for each connection.
function keptConnections(url, count) {
  const { Agent } = url.startsWith("https") ? https : http;
  return Array.from({ length: count }, () => new Agent({ keepAlive: true, maxSockets: 1 }));
}

// One payment, and later the same again. With `leaves`, the first try ends after a second, and no connection waits for the service.
// With `awaitsSettle`, the client also retries a 424.
async function pay({ url, patience = 90, ...target }, { delay, leaves, awaitsSettle, status = 201, ...content }, refusals) {
  const request = { url: `${url}?delay=${delay}&status=${status}`, ...target, ...content };
  const ask = async () => {
    for (const end = Date.now() + patience * 1000; ; await sleep(1000)) {
      const answer = await send(request);
      const reason = /problems\/([a-z-]+)/.exec(answer.body)?.[1] ?? answer.body.slice(0, 40);
      if (answer.status !== 201) (refusals[`${answer.status} ${reason}`] ??= []).push(Date.now());
      const isUnsettled = awaitsSettle && answer.status === 424;
      if (!(isUnsettled || RETRIED.includes(answer.status)) || Date.now() > end) return answer;
    }
  };
  if (leaves) await send({ ...request, timeout: 1 }).then(() => sleep(delay * 1000));
  const first = await ask();
  await sleep(1000);
  const second = await ask();
  const isSame = first.status === second.status && (first.status !== 201 || first.body === second.body);
  const end = isSame ? `${first.status}` : `${first.status} and another ${second.status}`;
  return { key: request.key, end: first.body.includes('"settled":true') ? `${end} by settle` : end };
}

// On a busy node the store can time out. Nothing has run then, so the client tries again with the same key.
async function sendPastBusyStore(request, tries = 5) {
  const answer = await send(request);
  if (tries === 1 || !answer.body.includes("store-unavailable")) return answer;
  await sleep(1000);
  return sendPastBusyStore(request, tries - 1);
}

// A payment and its retry, on the agent's connection unless the proxy has closed that.
async function payOn(agent, target) {
  const request = { ...target, agent, key: randomUUID() };
  const first = await sendPastBusyStore(request);
  const second = await sendPastBusyStore(request);
  return `${first.status} and ${second.status}, ran ${runs(request.key)}`;
}

const commands = {
  // Answers whether the payment may run.
  ran({ key, id }) {
    if (closedKeys.has(key)) return false;
    ledger.set(key, (ledger.get(key) ?? new Set()).add(id));
    return true;
  },
  // Answers the ID of the key's execution. Without one, a request that is still on its way must not run.
  close({ key }) {
    const [id = null] = ledger.get(key) ?? [];
    if (!id) closedKeys.add(key);
    return id;
  },
  // Zipkin's collector, for the gateway's tracer.
  "api/v2/spans": (batch) => spans.push(...batch),
  urlsOfTrace: ({ id }) => spans.filter((span) => span.traceId === id).map((span) => span.tags?.["http.url"] ?? ""),
  send: async (request) => ({ ...(await send(request)), runs: runs(request.key) }),
  call: async (request) => ({ ...(await call(request)), runs: runs(request.key) }),
  // The requests overlap, so that a sidecar on the way opens as many connections. Answers how many are open.
  async hold({ count, method, ...target }) {
    const agents = keptConnections(target.url, count);
    const answers = await Promise.all(agents.map((agent) => send({ ...target, method, agent, key: randomUUID() })));
    held = { agents, target };
    return answers.filter(({ status, headers }) => status === 201 && headers.connection !== "close").length;
  },
  async payOnHeld() {
    const open = held.agents.filter((agent) => Object.keys(agent.freeSockets).length > 0).length;
    const ends = await Promise.all(held.agents.map((agent) => payOn(agent, held.target)));
    held.agents.forEach((agent) => agent.destroy());
    return { open, ends };
  },
  // Without `connections`, each request opens its own.
  start({ rate, kinds, connections = 0, ...target }) {
    clearInterval(load?.timer);
    load = { target, agents: keptConnections(target.url, connections), keys: [], payments: [], refusals: {} };
    load.timer = setInterval(() => {
      const number = load.keys.length;
      const payment = { ...target, key: randomUUID(), agent: load.agents[number % connections] };
      load.keys.push(payment.key);
      load.payments.push(pay(payment, kinds[number % kinds.length], load.refusals));
    }, 1000 / rate);
    return null;
  },
  // The distinct outcomes of enough further payments to meet each proxy.
  // Without the store, each of the four attempts of a mesh that retries takes 4 seconds.
  async probe() {
    const answers = await Promise.all(Array.from({ length: 12 }, () => commands.send({ ...load.target, key: randomUUID(), timeout: 25 })));
    return [...new Set(answers.map((answer) => `${answer.status}, ran ${answer.runs}`))];
  },
  repeated: () => load.keys.filter((key) => runs(key) > 1).length,
  // Answers when this many more payments have begun.
  async more({ count }) {
    for (const wanted = load.payments.length + count; load.payments.length < wanted; ) await sleep(100);
    return null;
  },
  async stop() {
    clearInterval(load.timer);
    const ends = {};
    for (const { key, end } of await Promise.all(load.payments)) {
      const outcome = `${end}, ran ${runs(key)}`;
      ends[outcome] = (ends[outcome] ?? 0) + 1;
    }
    load.agents.forEach((agent) => agent.destroy());
    const summary = ([answer, times]) => `${times.length} x ${answer} in ${Math.ceil((times.at(-1) - times[0]) / 1000)} s`;
    return { ends, refusals: Object.entries(load.refusals).map(summary) };
  },
};

// Passes on the command of each line, and prints its answer. At this pace, a row of equal answers outlasts an update of the proxies.
async function relay() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [command, argument] = JSON.parse(line);
    const request = http.request(`http://127.0.0.1:9090/${command}`, { method: "POST", agent: false }).end(JSON.stringify(argument));
    const [[response]] = await Promise.all([once(request, "response"), sleep(1000 / COMMANDS_PER_SECOND)]);
    process.stdout.write(`${await text(response)}\n`);
  }
}

if (process.argv[2] === "relay") {
  relay();
} else {
  const serve = async (request, response) => response.end(JSON.stringify(await commands[request.url.slice(1)](await json(request))));
  http.createServer((request, response) => serve(request, response).catch(() => response.destroy())).listen(9090, "0.0.0.0");
  process.on("SIGTERM", () => process.exit(0));
}
