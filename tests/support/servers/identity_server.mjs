// Serve oidc-provider on a port, for one redirect address. Any password works, and `guest` is in no group.
import Provider from "oidc-provider";

const [port, redirect] = process.argv.slice(2);
const describe = (sub) => ({ sub, email: `${sub}@example.test`, email_verified: true, groups: sub === "guest" ? [] : ["dev"] });

new Provider(`http://127.0.0.1:${port}`, {
  clients: [{ client_id: "oah", client_secret: "dummy", redirect_uris: [redirect] }],
  pkce: { required: () => true },
  claims: { openid: ["sub"], email: ["email", "email_verified"], groups: ["groups"] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => describe(sub) }),
}).listen(Number(port), "127.0.0.1");
