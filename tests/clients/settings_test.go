package clients_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// bareURL is the shared cluster's URL without credentials.
func (s *scene) bareURL() string {
	return "dlm://" + strings.Join(servers.DLMAddrs(s.nodes), ",")
}

// wantWorking takes and releases a lock.
func (s *scene) wantWorking(c *client) {
	s.Helper()
	lock := c.hold(agent.Request{Key: s.key("working"), Try: true})
	s.wantHolders(lock.Key, lock.token())
	lock.release().want(agent.OK)
}

func refusals(s *scene) {
	key := s.key("k")
	for query, want := range map[string]agent.ErrorKind{
		"": agent.Unauthenticated, "?token=wrong": agent.Unauthenticated, "?token=" + readerToken: agent.Denied,
	} {
		s.open(s.bareURL() + query).acquire(agent.Request{Key: key}).want(want)
	}
	c := s.open(s.url)
	for _, req := range []agent.Request{
		{Key: strings.Repeat("k", 513)},
		{Key: key, TTL: -longTTL},
		{Key: key, TTL: agent.Millis(1000 * time.Hour)},
		{Key: key, Label: "two words"},
		{Key: key, Permits: -1},
		{Key: key, Permits: 2, Shared: true},
	} {
		c.acquire(req).want(agent.Invalid)
	}
	s.wantHolders(key)
}

func environment(s *scene) {
	for _, env := range [][]string{
		{"DLM_BACKEND=" + s.bareURL(), "DLM_AUTH_TOKEN=" + appToken},
		{"DLM_BACKEND_FILE=" + daemontest.File(s, s.bareURL()+"\n"), "DLM_AUTH_TOKEN_FILE=" + daemontest.File(s, "\uFEFF"+appToken+"\r\n")},
	} {
		a := startAgent(s.T, s.language, env...)
		s.wantWorking(s.openOn(a, ""))
		s.openOn(a, s.bareURL()+"?token="+readerToken).acquire(agent.Request{Key: s.key("k")}).want(agent.Denied) // the URL wins
		a.Kill()
	}
}

// tokenOffset compares the client's tokens with those of the Go client, which has no offset.
func tokenOffset(s *scene) {
	const offset = 4_000_000_000_000_000
	c, key := s.open(fmt.Sprint(s.url, "&token_offset=", offset)), s.key("k")
	first := s.goLock(key, nil)
	refusal := c.acquire(agent.Request{Key: key, Try: true}).want(agent.Held)
	if strings.Contains(refusal.Message, fmt.Sprint(first.Token)) {
		s.Errorf("the refusal quotes the token without the offset: %s", refusal.Message)
	}
	lock := c.acquire(agent.Request{Key: key, Label: "waiter"})
	s.awaitQueue(key, "waiter")
	s.goRelease(first)
	s.wantHolders(key, lock.token()-offset)
	if leader := c.send(agent.Request{Op: "leader", Key: key}).want(agent.OK); leader.Token != lock.token() {
		s.Errorf("the leader's term is %d, want the token %d", leader.Token, lock.token())
	}
	lock.release().want(agent.OK)
	s.awaitFree(key)
}

func rotatedToken(s *scene) {
	g, file := s.startGateway(), daemontest.File(s, "wrong")
	write := func(token string) { must(s, os.WriteFile(file, []byte(token), 0o600)) }
	c := s.open("dlm://" + strings.Join(g.addrs, ",") + "?token_file=" + file)
	c.acquire(agent.Request{Key: s.key("k")}).want(agent.Unauthenticated)
	write(appToken)
	lock := c.hold(agent.Request{Key: s.key("k"), TTL: renewedTTL})
	write("") // in the middle of a rotation, the last token stays in use
	s.wantWorking(c)

	write(nextAppToken)
	lock.awaitRenewal()
	delivered, _ := g.take()
	delivered = slices.DeleteFunc(delivered, func(e exchange) bool { return !e.extends() })
	if last := delivered[len(delivered)-1]; last.authorization != "Bearer "+nextAppToken {
		s.Errorf("the last renewal is %+v, want the new token", last)
	}
	lock.release().want(agent.OK)
}

// rotatedCertificates replaces the CA and the certificates of both sides under a holder.
func rotatedCertificates(s *scene) {
	front := servers.StartTLSFront(s, s.nodes[0].Addr())
	c := s.open("dlms://" + front.Addr() + "?token=" + appToken + "&" + front.Params())
	lock := c.hold(agent.Request{Key: s.key("k"), TTL: renewedTTL})
	long := c.hold(agent.Request{Key: s.key("long")})
	front.Rotate()
	lock.awaitRenewal()
	long.release().want(agent.OK)
	s.awaitFree(long.Key)
}

// clusterWithTLS uses the URL that `dlm cluster init` prints.
func clusterWithTLS(s *scene) {
	s.wantWorking(s.open(s.url))
	hosts, query, _ := strings.Cut(s.url, "?")
	_, token, _ := strings.Cut(query, "&")
	s.wantWorking(s.open(hosts + "?insecure=true&" + token))

	var tries []*call
	for _, url := range []string{hosts + "?" + token, s.url + "&server_name=other.invalid"} { // an unknown CA, a wrong name
		tries = append(tries, s.open(url).acquire(agent.Request{Key: s.key("k"), Try: true}))
	}
	for _, try := range tries {
		daemontest.WantText(s, strings.ToLower(try.want(agent.Unavailable).Message), "cert")
	}
	s.wantHolders(s.key("k"))
}

// urlSamples are only parsed. TOKEN and EMPTY stand for files, and TLS for the
// parameters ca, cert and key.
var urlSamples = []string{
	"dlm://localhost", "dlm://localhost:", "dlm://localhost/", "dlms://localhost", "DLM://localhost",
	"dlm://a.invalid,b.invalid:7000,127.0.0.1", "dlm://[::1]", "dlm://[::1]:7420,[::1]:7421", "dlm://a.invalid, b.invalid",
	" dlm://localhost\n", `"dlm://localhost"`, "'dlm://localhost'", "dlm://localhost:443/dlm", "dlm://localhost/a/b/",
	"dlms://_dlm._tcp.locks.invalid", "dlms://_dlm._tcp.locks.invalid:7420", "dlm://_dlm",
	"dlm://", "dlm:", "dlm:localhost", "dlm:/localhost", "dlm://:7420", "dlm://localhost,", "dlm://,localhost", "dlm://::1", "dlm://[::1",
	"dlm://localhost:0", "dlm://localhost:65536", "dlm://localhost:http", "dlm://localhost:-1", "dlm://local host",
	"localhost", "localhost:7420", "http://localhost:7420", "dlmx://localhost",
	"dlm://localhost/dlm,b.invalid", "dlm://localhost/dlm&timeout=5s", "dlm://localhost#x", "dlm://localhost/a@b",
	"dlm://localhost?", "dlm://localhost?unknown=1", "dlm://localhost?timeout=5s&timeout=5s", "dlm://localhost?timeout=5s;token=x",
	"dlm://localhost?timeout=100ms", "dlm://localhost?timeout=1m", "dlm://localhost?timeout=1.5s", "dlm://localhost?timeout=1s500ms",
	"dlm://localhost?timeout=99ms", "dlm://localhost?timeout=61s", "dlm://localhost?timeout=5", "dlm://localhost?timeout=",
	"dlm://localhost?timeout=-5s", "dlm://localhost?timeout=soon",
	"dlm://localhost?token_offset=0", "dlm://localhost?token_offset=9000000000000000", "dlm://localhost?token_offset=9000000000000001",
	"dlm://localhost?token_offset=", "dlm://localhost?token_offset=-1", "dlm://localhost?token_offset=2e15", "dlm://localhost?token_offset=0x10",
	"dlm://localhost?token=s3cret", "dlm://localhost?token=", "dlm://localhost?token=s3cret%2F%40", "dlm://:s3cret@localhost",
	"dlm://user:s3cret@localhost", "dlm://user@localhost", "dlm://:s3cret@localhost?token=s3cret", "dlm://:s3cret/x@localhost",
	"dlm://localhost?token=s3cret%20x", "dlm://localhost?token=s3cret%0A", "dlm://localhost?token=s3cret%C3%A9",
	"dlm://localhost?token=s3cret%zz", "dlm://localhost&token=s3cret", "dlm://localhost/&token=s3cret",
	"dlm://localhost?timeout=5s?token=s3cret",
	"dlm://localhost?token_file=TOKEN", "dlm://localhost?token_file=TOKEN&token=s3cret", "dlm://localhost?token_file=EMPTY",
	"dlm://localhost?token_file=TOKEN.missing", "dlm://localhost?token_file=", "dlm://localhost?token_file=$UNSET/token",
	"dlms://localhost?TLS", "dlms://localhost?TLS&server_name=locks.invalid", "dlm://localhost?TLS", "dlm://localhost?ca=",
	"dlms://localhost?insecure=true", "dlms://localhost?insecure=0", "dlms://localhost?insecure=maybe", "dlm://localhost?insecure=true",
	"dlms://localhost?TLS&insecure=true", "dlms://localhost?ca=TOKEN", "dlms://localhost?ca=TOKEN.missing",
	"dlms://localhost?cert=TOKEN", "dlms://localhost?key=TOKEN", "dlms://localhost?cert=TOKEN&key=TOKEN",
}

// urls requires a client to refuse the same URLs as the Go client, without quoting a secret.
func urls(s *scene) {
	files := strings.NewReplacer("TOKEN", daemontest.File(s, appToken), "EMPTY", daemontest.File(s, ""),
		"TLS", servers.StartTLSFront(s, s.nodes[0].Addr()).Params())
	for _, sample := range urlSamples {
		url, want := files.Replace(sample), agent.OK
		_, goErr := dlmurl.Parse(url, func(string) (string, bool) { return "", false })
		if goErr != nil {
			want = agent.Invalid
		}
		got := s.newClient(s.agent).send(agent.Request{Op: "open", URL: url}).reply()
		if got.Error != want || strings.Contains(got.Message, "s3cret") {
			s.Errorf("%q: got the error %q (%s); Go's is %v", sample, got.Error, got.Message, goErr)
		}
	}
}
