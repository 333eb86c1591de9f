// The console's entry point.

import { render } from "preact";
import { Frame } from "./frame/frame";
import { SignIn } from "./pages/sign-in";
import { theme } from "./state/preferences";
import { startRouter } from "./state/router";
import { resume, session } from "./state/session";
import { useStore } from "./state/store";

function App() {
  const { identity, isLoading } = useStore(session);
  if (isLoading) return <p class="empty loading">Loading…</p>;
  return identity ? <Frame key={identity.principal} identity={identity} /> : <SignIn />;
}

function applyTheme(name: string): void {
  document.documentElement.dataset.theme = name;
}

applyTheme(theme.value);
theme.subscribe(applyTheme);
startRouter();
resume();
render(<App />, document.getElementById("app") as HTMLElement);
