import { useEffect, useState } from "preact/hooks";
import { type ApiError, asApiError, change, type LoginOffer } from "../api";
import { link } from "../router";
import { Form, Input } from "../ui/forms";
import { Brand } from "../ui/sidebar";
import { Failure, Notice } from "../ui/states";

type Way = "link" | "password" | "token";

export function Login({ offer }: { offer?: LoginOffer }) {
  const [chosen, choose] = useState<Way>();
  const way = chosen ?? (offer && !offer.secured ? "link" : "password");
  const ways: Way[] = ["password", "token", "link"];
  return (
    <main class="login">
      <Brand />
      <div class="card stack">
        <h1>Log in</h1>
        {!isSecureContext && (
          <Notice tone="warn" title="This connection is not encrypted">
            Others on the network can read what you type.
          </Notice>
        )}
        {way === "link" ? (
          <>
            <p>Run this on the node's machine, and open the link that it prints:</p>
            <code>{offer?.command ?? "chronik console"}</code>
          </>
        ) : (
          <Credentials key={way} byToken={way === "token"} />
        )}
        {ways
          .filter((other) => other !== way)
          .map((other) => (
            <button key={other} type="button" class="link" onClick={() => choose(other)}>
              Use a {other} instead
            </button>
          ))}
      </div>
    </main>
  );
}

function Credentials({ byToken }: { byToken: boolean }) {
  return (
    <Form submit="Log in" run={(values) => change("login", values)}>
      {byToken ? (
        <Input label="Token" name="token" type="password" required hint="admin.token, or the token in admin.header in the node's data directory." />
      ) : (
        <>
          <Input label="User" name="user" autocomplete="username" required autofocus />
          <Input label="Password" name="password" type="password" autocomplete="current-password" required />
        </>
      )}
    </Form>
  );
}

/** Redeems the ticket in a link of `chronik console`, and goes on to the overview. */
export function LoginByLink({ ticket }: { ticket: string }) {
  const [error, setError] = useState<ApiError>();
  useEffect(() => {
    change("login", { ticket }).then(
      () => location.replace(link()),
      (reason) => setError(asApiError(reason)),
    );
  }, [ticket]);
  return (
    <main class="login">
      <Brand />
      {error && <Failure error={error} action={<a href={link()}>Continue</a>} />}
    </main>
  );
}
