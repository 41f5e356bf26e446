import { onAbort } from "./async";
import type { Clock } from "./clock";
import type { Request, Transport } from "./transport";
import { decodeResponse, type Message, nodeFailure } from "./wire";

export interface Runtime {
  clock: Clock;
  transport: Transport;
}

/**
 * Sends one request to one node. The node has `timeoutMs` to respond, plus `waitMs` once it has the request.
 * Rejects with a Failure, or with the reason of the request's signal.
 */
export async function exchange({ clock, transport }: Runtime, request: Request, timeoutMs: number, waitMs = 0): Promise<Message> {
  request.signal.throwIfAborted();
  const controller = new AbortController();
  const unlink = onAbort(request.signal, () => controller.abort(request.signal.reason));
  let sent = false;
  const expire = (): void => controller.abort(nodeFailure(`no response within ${Math.round(timeoutMs)} ms`));
  const limit = clock.now() + timeoutMs;
  let cancel = clock.timer(limit, () => {
    if (sent && waitMs > 0) cancel = clock.timer(limit + waitMs, expire);
    else expire();
  });
  const onSent = (): void => {
    sent = true;
    request.onSent();
  };
  try {
    const { status, body } = await transport.post({ ...request, signal: controller.signal, onSent });
    return decodeResponse(status, body, request.body);
  } catch (error) {
    controller.signal.throwIfAborted();
    throw error;
  } finally {
    cancel();
    unlink();
  }
}
