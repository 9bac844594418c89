// The service behind the filter. It reports each execution to the ledger before it does anything else.
//
// 8080 is HTTP/1.1, with ?delay=SECONDS, ?status=CODE and ?keepAlive=SECONDS. 8081 denies everything. 8082 is gRPC, with the delay in x-delay.
// 8080 also answers the questions of `settle`. With STOPS_AT_ONCE, it takes no request after SIGTERM. SIGUSR2 makes it crash.
const { createHmac, randomUUID } = require("node:crypto");
const { once } = require("node:events");
const http = require("node:http");
const http2 = require("node:http2");
const { text } = require("node:stream/consumers");
const { setTimeout: sleep } = require("node:timers/promises");

const { IDEMPOTENCY_SETTLE_SECRET, STOPS_AT_ONCE } = process.env;
const CANCELLED = 410;
const idleSince = new WeakMap();
let running = 0;
let isStopping = false;

async function tellLedger(command, argument) {
  for (; ; await sleep(100)) {
    const answer = fetch(`http://client:9090/${command}`, { method: "POST", body: JSON.stringify(argument) }).then((answer) => answer.json());
    const result = await answer.catch(() => undefined);
    if (result !== undefined) return result;
  }
}

// The ID of the execution, or null if `settle` has closed the key.
async function execute(key, delay) {
  const id = randomUUID();
  running += 1;
  // The id makes a repeated report count once.
  const hasRun = await tellLedger("ran", { key, id });
  await sleep(delay * 1000);
  running -= 1;
  return hasRun ? id : null;
}

async function pay(request, response) {
  const query = new URL(request.url, "http://service").searchParams;
  await once(request.resume(), "end");
  const isPayment = request.method === "POST";
  const id = isPayment ? await execute(request.headers["idempotency-key"], Number(query.get("delay"))) : null;
  const status = id ? Number(query.get("status") ?? 201) : CANCELLED;
  const headers = { "content-type": "application/json", ...(isStopping && { connection: "close" }) };
  response.writeHead(isPayment ? status : 200, headers);
  response.end(JSON.stringify({ id, path: request.url, peer: request.socket.remoteAddress, headers: request.headers }));
}

function isSigned({ headers }, body) {
  const key = Buffer.from(IDEMPOTENCY_SETTLE_SECRET.replace("whsec_", ""), "base64");
  const signature = createHmac("sha256", key).update(`${headers["webhook-id"]}.${headers["webhook-timestamp"]}.${body}`).digest("base64");
  return headers["webhook-signature"] === `v1,${signature}`;
}

async function settle(request, response) {
  const body = await text(request);
  if (!isSigned(request, body)) return response.writeHead(401).end();
  const { key, caller } = JSON.parse(body).data.labels;
  if (!caller) return response.writeHead(204).end();

  const id = await tellLedger("close", { key });
  response.writeHead(id ? 201 : CANCELLED, { "content-type": "application/json", "x-idempotency-control": "outcome=complete" });
  response.end(JSON.stringify({ id, settled: true }));
}

// A real server's close meets a request only by chance. Here it meets each request that comes after ?keepAlive=SECONDS.
function isPastKeepAlive({ url, socket }) {
  const seconds = new URL(url, "http://service").searchParams.get("keepAlive");
  return seconds !== null && idleSince.has(socket) && Date.now() - idleSince.get(socket) > seconds * 1000;
}

async function serve(request, response) {
  const { socket } = request;
  if (isPastKeepAlive(request)) return socket.destroy();
  response.on("finish", () => idleSince.set(socket, Date.now()));

  // As in the listen queue of gunicorn, the request waits until the process has ended.
  if (isStopping && STOPS_AT_ONCE) return;
  await (request.url === "/settle" ? settle : pay)(request, response);
}

async function call(request, response) {
  // As the servers of .NET do.
  if (request.scheme !== "http") return request.stream.close(http2.constants.NGHTTP2_PROTOCOL_ERROR);
  await once(request.resume(), "end");
  const id = Buffer.from(await execute(request.headers["idempotency-key"], Number(request.headers["x-delay"] ?? 0)));
  response.writeHead(200, { "content-type": "application/grpc" });
  response.addTrailers({ "grpc-status": "0" });
  response.end(Buffer.concat([Buffer.from([0, 0, 0, 0, id.length + 2, 0x0a, id.length]), id]));
}

const unlessAborted = (handle) => (request, response) => handle(request, response).catch(() => response.destroy());
// Longer than a proxy keeps a connection: if the service closed one as a request arrives, the outcome would be unknown.
http.createServer({ keepAliveTimeout: 7_200_000 }, unlessAborted(serve)).listen(8080, "0.0.0.0");
http.createServer((_, response) => response.writeHead(403).end()).listen(8081, "0.0.0.0");
http2.createServer(unlessAborted(call)).listen(8082, "0.0.0.0");

// As the first process of its container, it would ignore a SIGKILL from inside.
process.on("SIGUSR2", () => process.exit(1));

process.on("SIGTERM", async () => {
  isStopping = true;
  // The proxies learn some seconds late that a pod is leaving.
  if (!STOPS_AT_ONCE) await sleep(10_000);
  while (running > 0) await sleep(200);
  await sleep(500);
  process.exit(0);
});
