// A server that logs its signals in FOLDER/events. After SIGTERM it saves once FOLDER/finish exists, and exits with 7.
// With a second argument it is a master, which stops its worker only then.
const fs = require("node:fs");

const [folder, role] = process.argv.slice(2);
const log = (event) => fs.appendFileSync(`${folder}/events`, `${role === "worker" ? "worker " : ""}${event}\n`);
const worker = role === "master" && require("node:child_process").fork(__filename, [folder, "worker"]);
let isStopping = false;

for (const signal of ["SIGHUP", "SIGUSR1", "SIGUSR2", "SIGALRM", "SIGWINCH", "SIGTERM"]) {
  process.on(signal, () => {
    log(signal);
    isStopping ||= signal === "SIGTERM";
  });
}
const timer = setInterval(() => {
  if (!isStopping || !fs.existsSync(`${folder}/finish`)) return;
  clearInterval(timer);
  fs.writeSync(1, "saving\n");
  log("saved");
  if (worker) worker.on("exit", process.exit).kill();
  else process.exit(7);
}, 10);
if (!worker) {
  const port = Number(process.env.PORT ?? 0);
  require("node:http")
    .createServer((_, response) => response.end())
    .listen(port, "127.0.0.1", () => fs.writeFileSync(`${folder}/ready`, `${process.pid}\n`));
}
