// An Express application. Its argument is its port.
const { EventEmitter, once } = require("node:events");
const express = require("express");
const multer = require("multer");
const { WebSocketServer } = require("ws");

const app = express();
const runs = { payments: 0, uploads: 0 };
const ticks = new EventEmitter();

app.set("trust proxy", "loopback");

app.post("/api/payments", express.json(), (request, response) => {
  response.status(201).json({ payment: ++runs.payments, authorization: request.get("authorization") });
});

app.post("/api/uploads", multer().single("file"), (request, response) => {
  runs.uploads++;
  response.status(201).json({ title: request.body.title, size: request.file.size });
});

app.get("/events", async (_request, response) => {
  response.type("text/event-stream");
  for (let number = 0; number < 3; number++) {
    response.write(`data: ${number}\n\n`);
    await once(ticks, "tick");
  }
  response.end();
});

app.get("/tick", (_request, response) => {
  ticks.emit("tick");
  response.json({});
});

app.get("/seen", (request, response) => response.json({ scheme: request.protocol, headers: request.headers }));
app.get("/runs", (_request, response) => response.json(runs));

const server = app.listen(Number(process.argv[2]), "127.0.0.1");
new WebSocketServer({ server, path: "/echo" }).on("connection", (socket) => {
  socket.on("message", (data, binary) => socket.send(data, { binary }));
});
