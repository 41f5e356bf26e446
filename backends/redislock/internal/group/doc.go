// Package group holds the rules of Options.SafeFailover. It does no I/O, so its tests run
// the same code against a model of Redis replication.
//
// A group is a primary and its replicas. Its members are listed by address in a marker,
// which is replicated like any other key. Two rules keep locks exclusive:
//
//   - A quorum of the members acknowledges every grant and renewal. Any two quorums share
//     a server, and a server follows one primary at a time.
//   - A primary grants only after a quorum has followed it without a break for the longest
//     TTL. Whatever another primary has promised has then ended.
//
// A replica forgets its own data when it follows another primary, so an old copy of the
// list can come back into force at any time. A member is therefore never replaced
// automatically: the old list and the new one would have quorums that share no server.
// The list grows only while all members are present, and only an operator shrinks it.
//
// A primary without a marker takes the servers that it sees for the whole group. The least
// quorum is therefore part of the clients' configuration, and limits the group's size.
package group
