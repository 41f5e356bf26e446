import { brotliDecompressSync, gunzipSync, inflateRawSync, inflateSync } from "node:zlib";

const limit = { maxOutputLength: 64 << 20 };

/** Undoes the codings of a Content-Encoding header. Some proxies compress a response although the request forbids it. */
export function decompress(body: Buffer, codings = ""): Buffer {
  return body.length === 0 ? body : codings.toLowerCase().split(",").reduceRight(decode, body);
}

function decode(body: Buffer, coding: string): Buffer {
  switch (coding.trim()) {
    case "":
    case "identity":
      return body;
    case "gzip":
    case "x-gzip":
      return gunzipSync(body, limit);
    case "br":
      return brotliDecompressSync(body, limit);
    case "deflate":
      try {
        return inflateSync(body, limit);
      } catch {
        return inflateRawSync(body, limit); // some servers leave out the zlib header
      }
    default:
      throw new Error(`the response has the Content-Encoding ${JSON.stringify(coding.slice(0, 20))}; use gzip, deflate or br`);
  }
}
