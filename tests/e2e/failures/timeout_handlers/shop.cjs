// A shop in Express behind connect-timeout. Its arguments are its address, and a file in which it
// notes the key of each request.
const { appendFileSync } = require("node:fs");
const timeout = require("connect-timeout");
const express = require("express");

const [host, port] = process.argv[2].split(":");
const app = express();

app.use(timeout("3s"));
app.use((request, response) => {
  appendFileSync(process.argv[3], `${request.get("idempotency-key")}\n`);
  if (request.get("x-service") === "busy") response.sendStatus(503);
});
app.listen(Number(port), host);
