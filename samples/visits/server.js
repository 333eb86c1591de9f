// Counts the visits of each page in memory, and knows nothing of MeshKit. Usage: node server.js PORT
const http = require("node:http");

const visits = new Map();

http
  .createServer((request, response) => {
    const [, kind, page] = request.url.split(/[/?]/);
    if (kind === "previews") return response.end(`preview of ${page}, rendered by process ${process.pid}\n`);
    visits.set(page, (visits.get(page) ?? 0) + 1);
    response.end(`visit ${visits.get(page)} of ${page}, counted by process ${process.pid}\n`);
  })
  .listen(Number(process.argv[2]), "127.0.0.1");
