// Counts the visits of each page in memory, and knows nothing of MeshKit. Usage: node server.js PORT
const http = require("node:http");

const visits = new Map();

http
  .createServer((request, response) => {
    const page = request.url.split(/[/?]/)[2];
    visits.set(page, (visits.get(page) ?? 0) + 1);
    response.end(`visit ${visits.get(page)} of ${page}, counted by process ${process.pid}\n`);
  })
  .listen(Number(process.argv[2]), "127.0.0.1");
