// The ways to begin a session: a sign-on provider, or a token.

import { useEffect, useState } from "preact/hooks";
import { call } from "../api/client";
import { rememberPage } from "../state/router";
import { session, signIn } from "../state/session";
import { useStore } from "../state/store";
import { Notice, Page, ProblemNotice } from "../ui/layout";

const TOKEN = /^[\w-]+\.[\w-]+\.[\w-]+$/;
const TOKEN_BYTES_MAX = 64 * 1024;

/** Returns the mesh's sign-on providers. Tokens work without the list, so a failure only leaves it empty. */
function useIssuers(): string[] {
  const [issuers, setIssuers] = useState<string[]>([]);
  useEffect(() => {
    call<{ providers: { issuer: string }[] }>({ verb: "GET", path: "/meshkit/login" })
      .then(({ body }) => setIssuers(body.providers.map(({ issuer }) => issuer)))
      .catch(() => {});
  }, []);
  return issuers;
}

export function SignIn() {
  const { error, hasEnded } = useStore(session);
  const issuers = useIssuers();
  const [text, setText] = useState("");
  const [state, setState] = useState<"idle" | "busy" | "malformed">("idle");
  const send = async (pasted: string) => {
    // Terminals and chat programs wrap long tokens.
    const token = pasted.replace(/^\s*Bearer\s/i, "").replace(/\s/g, "");
    // A wrong file, such as a private key, must not leave the browser.
    if (!TOKEN.test(token)) return setState("malformed");
    setState("busy");
    await signIn(token);
    setState("idle");
  };
  const submit = (event: Event) => {
    event.preventDefault();
    send(text);
  };
  const read = async (input: HTMLInputElement) => {
    const content = await input.files?.[0]?.slice(0, TOKEN_BYTES_MAX).text();
    input.value = "";
    if (content !== undefined) send(content);
  };
  return (
    <main class="sign-in card">
      <img src="/console/assets/icon.svg" alt="" width="44" height="44" />
      <Page title="Sign in">
        {hasEnded && <Notice tone="warn">Your session has ended. Sign in to continue on the same page.</Notice>}
        {state === "idle" && error && <ProblemNotice problem={error.problem} />}
        {state === "malformed" && (
          <Notice tone="bad" role="alert">
            This is not a token. A token has three parts, separated by dots.
          </Notice>
        )}
        <Providers issuers={issuers} />
        <p>
          {issuers.length ? "Or use" : "Use"} a token of the mesh at {location.host}.
        </p>
        <form onSubmit={submit}>
          <label class="field">
            <span>Token</span>
            <input
              type="password"
              autocomplete="current-password"
              value={text}
              onInput={(event) => setText(event.currentTarget.value)}
            />
          </label>
          <button type="submit" class={issuers.length ? undefined : "primary"} disabled={state === "busy"}>
            {state === "busy" ? "Signing in…" : "Sign in"}
          </button>
          <label class="field">
            <span>Or choose a token file</span>
            <input type="file" onChange={(event) => read(event.currentTarget)} />
          </label>
        </form>
        <small>
          <code>meshkit-node certs token</code> issues tokens. A development mesh has some in{" "}
          <code>.meshkit-dev/tokens</code>.
        </small>
      </Page>
    </main>
  );
}

function Providers({ issuers }: { issuers: string[] }) {
  const hosts = issuers.map((issuer) => new URL(issuer).host);
  const areHostsDistinct = new Set(hosts).size === hosts.length;
  return (
    <>
      {issuers.map((issuer, index) => (
        <a
          key={issuer}
          class="button primary"
          href={`/meshkit/login/start?${new URLSearchParams({ issuer, origin: location.origin })}`}
          onClick={rememberPage}
        >
          Sign in with {areHostsDistinct ? hosts[index] : issuer.replace("https://", "")}
        </a>
      ))}
    </>
  );
}
