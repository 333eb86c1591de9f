// Signing in and out. The token is traded for a cookie, as docs/reference/api/browsers.md describes.

import { type ApiError, asApiError, call, credential, Reader } from "../api/client";
import type { Schema } from "../api/types";
import { Store, useStore } from "./store";

const RETRY_MS = 3000;

export type Identity = Schema<"ListActionsResponse">;

interface Session {
  isLoading?: boolean;
  identity?: Identity;
  /** The reason why the user is not signed in. */
  error?: ApiError;
  hasEnded?: boolean;
}

export const session = new Store<Session>({ isLoading: true });

credential.onRefused = () => {
  if (session.value.identity) forget({ hasEnded: true });
};

credential.onReplaced = resume;

function forget(next: Session): void {
  credential.headers = {};
  session.set(next);
}

async function identify(): Promise<void> {
  const identity = await new Reader().get("/meshkit/auth/actions", {});
  if (identity.method === "session" && !credential.headers["Mesh-Csrf-Token"]) await readCsrfToken();
  session.set({ identity });
}

async function readCsrfToken(): Promise<void> {
  const { csrfToken } = await new Reader().get("/meshkit/session", {});
  credential.headers = { "Mesh-Csrf-Token": csrfToken };
}

/** Picks up the browser's cookie or client certificate, if it has one. */
export async function resume(): Promise<void> {
  credential.headers = {};
  try {
    await identify();
  } catch (thrown) {
    const error = asApiError(thrown);
    forget(error.status === 401 ? {} : { error });
  }
}

async function beginSession(bearer: Record<string, string>): Promise<void> {
  const headers = { ...bearer, "Mesh-Timeout": "3s" };
  const { body } = await call<Schema<"Session">>({ verb: "POST", path: "/meshkit/session", headers });
  credential.headers = { "Mesh-Csrf-Token": body.csrfToken };
  // Tabs share the cookie, so the others need the new session's CSRF token.
  otherTabs.postMessage("changed");
}

/** Beginning a session is a write. While the mesh takes none, the token stays in memory and goes with each request. */
export async function signIn(token: string): Promise<void> {
  const bearer = { Authorization: `Bearer ${token}` };
  try {
    await beginSession(bearer).catch((error) => {
      if (!asApiError(error).isTransient) throw error;
      credential.headers = bearer;
      tradeLater(bearer);
    });
    await identify();
  } catch (error) {
    forget({ error: asApiError(error) });
  }
}

function tradeLater(bearer: Record<string, string>): void {
  setTimeout(() => {
    if (credential.headers !== bearer) return;
    beginSession(bearer)
      .then(identify)
      .catch(() => tradeLater(bearer));
  }, RETRY_MS);
}

export async function signOut(): Promise<void> {
  if (session.value.identity?.method === "session") await call({ verb: "DELETE", path: "/meshkit/session" });
  forget({});
  otherTabs.postMessage("changed");
}

const otherTabs = new BroadcastChannel("meshkit.session");
otherTabs.onmessage = resume;

/** Returns the scope that the user lacks for an action, such as "peers.drain", or undefined. */
export function missingScope(identity: Identity | undefined, action: string): string | undefined {
  return identity?.actions.find((known) => known.action === action && !known.allowed)?.needed;
}

export function useMissingScope(action: string): string | undefined {
  return missingScope(useStore(session).identity, action);
}

/** Returns true if the user may perform an action only in some services or namespaces. */
export function useIsLimited(action: string): boolean {
  return Boolean(useStore(session).identity?.actions.find((known) => known.action === action)?.limits.length);
}
