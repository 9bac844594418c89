// A shop that an unexpected OPTIONS harms. Usage: fragile_shop.cjs PORT LEDGER FLAW
const fs = require('fs');
const http = require('http');

const [port, ledger, flaw] = process.argv.slice(2);

// Nothing catches an error of these, so it ends the process.
const preflightHandlers = {
  'needs-origin'(request, response) {
    const origin = new URL(request.headers.origin);
    response.writeHead(204, {
      'access-control-allow-origin': origin.origin,
      'access-control-allow-methods': request.headers['access-control-request-method'].trim(),
      'access-control-allow-headers': request.headers['access-control-request-headers'].split(','),
    });
    response.end();
  },
  'always-throws'() {
    throw new Error('unexpected method');
  },
  'takes-any-method': charge,
};

function charge(request, response) {
  fs.appendFileSync(ledger, `${request.method}\n`);
  response.writeHead(201).end('paid');
}

http
  .createServer((request, response) => {
    const handler = request.method === 'OPTIONS' ? preflightHandlers[flaw] : charge;
    handler(request, response);
  })
  .listen(port, '127.0.0.1');
