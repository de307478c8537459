import type { VNode } from "preact";
import { type Body, change } from "../api";
import { Area, Form, Input } from "../forms";
import { Alert, Heading } from "../parts";

export function Login({ session }: { session: Body<"Session"> }): VNode {
  const isExposed = !isSecureContext;
  const byPassword = (
    <Form submit="Log in" onSubmit={(it) => change("POST", "session", { user: it("user"), password: it("password") })}>
      <Input label="User" name="user" autocomplete="username" required />
      <Input label="Password" name="password" type="password" autocomplete="current-password" required />
    </Form>
  );
  return (
    <div class="card login stack">
      <Heading title="Log in" />
      {isExposed ? (
        <Alert line="A login from another machine needs TLS. Start the node with --http https://HOST:PORT." />
      ) : (
        <>
          {session.takes_passwords && byPassword}
          {session.takes_tokens && (
            <details open={!session.takes_passwords}>
              <summary>With an OAuth token</summary>
              <Form submit="Use the token" onSubmit={(it) => change("POST", "session", { token: it("token") })}>
                <Area label="Token" name="token" required />
              </Form>
            </details>
          )}
          {!session.takes_passwords && !session.takes_tokens && (
            <p>
              This node takes no passwords or tokens. Open the console of a broker that does, or use HTTPS with a client
              certificate.
            </p>
          )}
        </>
      )}
    </div>
  );
}
