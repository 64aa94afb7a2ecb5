import { createContext } from "preact";
import { useContext } from "preact/hooks";

/** What the ACLs allow on a resource, as in "alter_configs". The brokers enforce it; here it only hides buttons and views. */
export type Rights = string[];
export type Session = {
  user: string;
  logged_in: boolean;
  read_only: boolean;
  registry: boolean;
  public_status: boolean;
  node_id: number;
  version: string;
  may: Rights;
};

export const SessionContext = createContext<Session | null>(null);

export function useSession(): Session {
  const session = useContext(SessionContext);
  if (!session) throw new Error("there is no session");
  return session;
}
