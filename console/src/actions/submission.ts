// The two requests of an action: the dry run, and the mutation.

import { useEffect, useRef, useState } from "preact/hooks";
import { type ApiError, asApiError, type Call, call } from "../api/client";
import { TYPING_PAUSE_MS } from "../ui/fields";
import type { DryRunResponse } from "./preview";

interface DryRun {
  response?: DryRunResponse;
  error?: ApiError;
  /** False while the result belongs to earlier inputs. */
  isCurrent: boolean;
}

/** Runs `request` at once, and again when it or `round` changes and the user pauses. */
export function useDryRun(request: Call | undefined, round: number): DryRun {
  const key = JSON.stringify([request, round]);
  const [result, setResult] = useState<{ key: string; response?: DryRunResponse; error?: ApiError }>();
  const firstKey = useRef(key);
  useEffect(() => {
    if (!request) return;
    const abort = new AbortController();
    const run = async () => {
      const outcome = await call<DryRunResponse>({ ...request, signal: abort.signal }).then(
        ({ body }) => ({ response: body }),
        (error) => ({ error: asApiError(error) }),
      );
      if (!abort.signal.aborted) setResult({ key, ...outcome });
    };
    const timer = setTimeout(run, key === firstKey.current ? 0 : TYPING_PAUSE_MS);
    return () => {
      clearTimeout(timer);
      abort.abort();
    };
  }, [key]);
  return request ? { ...result, isCurrent: result?.key === key } : { isCurrent: false };
}

interface Mutation {
  isSending?: boolean;
  error?: ApiError;
  /** The idempotency key of an attempt whose outcome is unknown. The retry has to use it. */
  unsettledKey?: string;
}

export function useMutation(onDone: (status: number, id: string) => void, onError: (error: ApiError) => void) {
  const [state, setState] = useState<Mutation>({});
  const send = async (requestWith: (idempotencyKey: string) => Call) => {
    const key = state.unsettledKey ?? crypto.randomUUID();
    setState({ ...state, isSending: true });
    try {
      const { status, body } = await call<{ id: string }>(requestWith(key));
      onDone(status, body.id);
    } catch (thrown) {
      const error = asApiError(thrown);
      setState({ error, unsettledKey: error.isTransient ? key : undefined });
      onError(error);
    }
  };
  return { ...state, send, clear: () => setState({}) };
}
