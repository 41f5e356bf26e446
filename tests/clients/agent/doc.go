// Package agent drives the Python and TypeScript clients from Go.
//
// An agent is a program that exposes a client's public API on standard input and
// output: clients/python/tests/agent.py and clients/typescript/test/agent.ts. It has
// no retries or timers of its own, and exits without releasing anything when its
// input ends.
//
// Each line is a JSON object. A [Request] gets exactly one [Reply] with its ID.
// Requests run concurrently, so replies come in any order.
//
//	Op        Request                                     Reply
//	open      Client, URL (default: the environment's)
//	close     Client
//	acquire   Client, Key, TTL, Try, Wait, Shared,        Token, Owner
//	          Permits, Label
//	campaign  Client, Key, TTL, Label                     Token, Owner, for one term
//	cancel    Target, the ID of an acquire or campaign
//	check     Lock, the ID of an acquire or campaign      Held and Remaining, or Reason
//	release   Lock, also after a loss
//	get       Client, Key                                 KeyInfo
//	list      Client, Prefix                              Keys
//	leader    Client, Key                                 Leader, Token
//	stall     Wait
//
// An acquire with Items takes one item of the pool Key, and its reply has the Item. With a
// Count it takes that many, and the reply has only their names, joined by commas. With a
// Window it runs the tick Key with takeover, and its release ends a successful run.
//
// A release with a Key ends the block with the failure of a nested try of that key, which must
// be held. A reply with an Error has the Outcome that the client reports for it.
//
// After a stall, the agent blocks in steps of Wait until it exits. Node.js blocks its
// event loop. Python holds the GIL in a C call, under asyncio on the event loop.
//
// The agent answers a check before it yields to the client's timers. When the client
// signals a loss, the agent writes {"event":"lost","lock":ID,"reason":REASON}.
package agent
