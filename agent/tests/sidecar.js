// A sidecar that routes by Host or :authority, as Istio does. Usage: sidecar.js HOST PORT POD_PORT OTHER_POD_PORT
// Only a request that names HOST:PORT reaches the pod. Any other is balanced, here always to the other pod.
const http = require("node:http");
const http2 = require("node:http2");
const net = require("node:net");
const { pipeline } = require("node:stream");

const [host, port, pod, otherPod] = process.argv.slice(2);
const choose = (name) => `http://${host}:${name === `${host}:${port}` ? pod : otherPod}`;
const ignore = () => {};

const plain = http.createServer((request, response) => {
  const { method, headers, url } = request;
  const onward = http.request(choose(headers.host) + url, { method, headers }, (reply) => {
    pipeline(reply, response.writeHead(reply.statusCode, reply.headers), ignore);
  });
  pipeline(request, onward.on("error", ignore), ignore);
});

const multiplexed = http2.createServer().on("stream", (stream, headers) => {
  const onward = http2.connect(choose(headers[":authority"])).on("error", ignore).request(headers);
  let trailers = {};
  onward.on("error", ignore).on("trailers", (fields) => (trailers = fields));
  onward.on("response", (head) => {
    stream.respond(head, { waitForTrailers: true });
    onward.pipe(stream).on("wantTrailers", () => stream.sendTrailers(trailers));
  });
  stream.on("error", ignore).pipe(onward);
});

const front = net.createServer((client) => {
  client.once("data", (start) => {
    const server = net.connect((start.includes("PRI *") ? multiplexed : plain).address().port, host);
    server.write(start);
    pipeline(client, server, client, ignore);
  });
});
plain.listen(0, host, () => multiplexed.listen(0, host, () => front.listen(port, host)));
