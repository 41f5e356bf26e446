import { createPrivateKey, X509Certificate } from "node:crypto";
import { isIP } from "node:net";
import { checkServerIdentity, type ConnectionOptions, createSecureContext, rootCertificates, type SecureContext } from "node:tls";
import { InvalidError, messageOf } from "./errors.js";
import { type Env, fileError, namedFile, readIfPossible, reloading } from "./files.js";
import type { ParsedUrl } from "./url.js";

/** Returns the options for one new connection to a host, from the current contents of the files. */
export type TlsSource = (host: string) => ConnectionOptions;

const systemBundles = [
  "/etc/ssl/certs/ca-certificates.crt",
  "/etc/pki/tls/certs/ca-bundle.crt",
  "/etc/ssl/ca-bundle.pem",
  "/etc/ssl/cert.pem",
];

/** Loads the files of a dlms:// URL. For dlm://, it refuses TLS parameters and returns undefined. */
export function tlsSource({ secure, params }: ParsedUrl, env: Env): TlsSource | undefined {
  if (!secure) {
    const name = ["ca", "cert", "key", "server_name", "insecure"].find((name) => params.get(name));
    if (name) throw new InvalidError(`parameter ${name} needs TLS; use dlms://`);
    return undefined;
  }
  const insecureText = params.get("insecure") ?? "false";
  const insecure = /^(1|t|T|true|True|TRUE)$/.test(insecureText);
  if (!insecure && !/^(0|f|F|false|False|FALSE)$/.test(insecureText))
    throw new InvalidError("parameter insecure must be true or false");
  if (insecure && params.get("ca")) throw new InvalidError("parameters insecure and ca cannot be combined");
  const sources = { ca: loadCAs(params.get("ca"), env), pair: loadKeyPair(params.get("cert"), params.get("key"), env) };
  let last: { ca: string[]; pair: KeyPair; context: SecureContext } | undefined;
  return (host) => {
    const [ca, pair] = [sources.ca(), sources.pair()];
    if (last?.ca !== ca || last.pair !== pair)
      last = { ca, pair, context: createSecureContext({ ca, ...pair, minVersion: "TLSv1.2" }) };
    const name = params.get("server_name") || host;
    return {
      secureContext: last.context,
      rejectUnauthorized: !insecure, // explicit, so that NODE_TLS_REJECT_UNAUTHORIZED has no effect
      servername: isIP(name) ? "" : name,
      checkServerIdentity: (_, certificate) => checkServerIdentity(name, certificate),
    };
  };
}

function certificatesIn(text: string): string[] {
  return (text.match(/-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g) ?? []).filter((pem) => {
    try {
      return Boolean(new X509Certificate(pem));
    } catch {
      return false;
    }
  });
}

function loadCAs(path: string | undefined, env: Env): () => string[] {
  if (path) {
    const file = namedFile("parameter ca", path, env);
    const parse = (text: string): string[] => {
      const certificates = certificatesIn(text);
      if (certificates.length === 0) throw fileError(file, "has no PEM certificate");
      return certificates;
    };
    return reloading([file], parse, true);
  }
  // The command trusts the system's CAs, which Node.js does not read by itself.
  const system = (env.SSL_CERT_FILE ? [env.SSL_CERT_FILE] : systemBundles).map(readIfPossible).find(Boolean);
  const ca = [...(system ? [system] : rootCertificates), ...certificatesIn(readIfPossible(env.NODE_EXTRA_CA_CERTS ?? ""))];
  return () => ca;
}

interface KeyPair {
  cert?: string;
  key?: string;
}

function loadKeyPair(certPath: string | undefined, keyPath: string | undefined, env: Env): () => KeyPair {
  const none = {};
  if (!certPath && !keyPath) return () => none;
  if (!certPath || !keyPath) throw new InvalidError("parameters cert and key must be given together");
  const [certFile, keyFile] = [namedFile("parameter cert", certPath, env), namedFile("parameter key", keyPath, env)];
  return reloading([certFile, keyFile], (cert, key) => {
    if (key.includes("ENCRYPTED"))
      throw fileError(keyFile, "is encrypted; decrypt it, as with openssl pkey -in KEY -out NEW-KEY");
    try {
      // OpenSSL accepts a key of another type than the certificate's, and then presents no certificate.
      if (!new X509Certificate(cert).checkPrivateKey(createPrivateKey(key)))
        throw new Error("the key does not match the certificate");
      createSecureContext({ cert, key });
    } catch (error) {
      throw new InvalidError(`parameters cert and key must name a PEM certificate and its key: ${messageOf(error)}`);
    }
    return { cert, key };
  });
}
