// The service behind the filter. It reports each execution to the ledger before it does anything else.
//
// 8080 is HTTP/1.1, with ?delay=SECONDS and ?status=CODE. 8081 denies everything. 8082 is gRPC, with the delay in x-delay.
const { randomUUID } = require("node:crypto");
const { once } = require("node:events");
const http = require("node:http");
const http2 = require("node:http2");
const { setTimeout: sleep } = require("node:timers/promises");

let running = 0;
let isStopping = false;

async function execute(key, delay) {
  const id = randomUUID();
  running += 1;
  // The id makes a repeated report count once.
  const report = () => fetch("http://client:9090/ran", { method: "POST", body: JSON.stringify({ key, id }) }).then((answer) => answer.json());
  while (!(await report().catch(() => undefined))) await sleep(100);
  await sleep(delay * 1000);
  running -= 1;
  return id;
}

async function pay(request, response) {
  const query = new URL(request.url, "http://service").searchParams;
  await once(request.resume(), "end");
  const isPayment = request.method === "POST";
  const id = isPayment ? await execute(request.headers["idempotency-key"], Number(query.get("delay"))) : null;
  const headers = { "content-type": "application/json", ...(isStopping && { connection: "close" }) };
  response.writeHead(isPayment ? Number(query.get("status") ?? 201) : 200, headers);
  response.end(JSON.stringify({ id, path: request.url, peer: request.socket.remoteAddress, headers: request.headers }));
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
http.createServer({ keepAliveTimeout: 7_200_000 }, unlessAborted(pay)).listen(8080, "0.0.0.0");
http.createServer((_, response) => response.writeHead(403).end()).listen(8081, "0.0.0.0");
http2.createServer(unlessAborted(call)).listen(8082, "0.0.0.0");

process.on("SIGTERM", async () => {
  isStopping = true;
  // The proxies learn some seconds late that a pod is leaving.
  await sleep(10_000);
  while (running > 0) await sleep(200);
  await sleep(500);
  process.exit(0);
});
