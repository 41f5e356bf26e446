package servers

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
)

// RedisTopologies are the arguments of [StartRedisDeployment].
var RedisTopologies = []string{"single", "sentinel", "cluster", "quorum"}

// The users of a [RedisDeployment]. The default user has another password.
const (
	RedisUser     = "app"
	RedisPassword = "first"
	adminPassword = "admin"
)

// RedisDeployment is a set of primaries that clients reach only through proxies, also at
// the addresses that a Sentinel or a cluster announces.
type RedisDeployment struct {
	Primaries []*Redis
	// Servers are the primaries, and then the Sentinel if there is one.
	Servers []*Redis
	// Proxies has one entry for each of Servers.
	Proxies []*Proxy
	// Addrs are the addresses to give a client.
	Addrs []string

	topology string
}

// StartRedisDeployment starts one of [RedisTopologies], without replicas. Every server
// has the user [RedisUser]. A Sentinel calls its primary "mymaster".
func StartRedisDeployment(tb TB, topology string) *RedisDeployment {
	tb.Helper()
	d := &RedisDeployment{topology: topology}
	args := []string{"--requirepass", adminPassword}
	switch topology {
	case "cluster":
		d.Primaries = StartCluster(tb, 2, 0, args...).Nodes
	case "quorum":
		d.Primaries = StartMasters(tb, 3, &RedisConfig{Args: args})
	default:
		d.Primaries = StartMasters(tb, 1, &RedisConfig{Args: args})
	}
	for _, r := range d.Primaries {
		d.Addrs = append(d.Addrs, d.add(tb, r))
	}
	switch topology {
	case "sentinel":
		d.Addrs = []string{d.add(tb, startLoneSentinel(tb, d.Addrs[0]))}
	case "cluster":
		d.announceProxies(tb)
	}
	return d
}

// add returns the address of the server's new proxy.
func (d *RedisDeployment) add(tb TB, r *Redis) string {
	tb.Helper()
	addRedisUser(r)
	p := StartProxy(tb, r.Addr())
	d.Servers, d.Proxies = append(d.Servers, r), append(d.Proxies, p)
	return p.Addr()
}

func addRedisUser(r *Redis) {
	r.MustDo("ACL", "SETUSER", RedisUser, "on", ">"+RedisPassword, "allkeys", "allchannels", "allcommands")
}

// StartReplicas starts a replica of each primary. It does not work in a cluster.
func (d *RedisDeployment) StartReplicas(tb TB) (replicas []*Redis) {
	tb.Helper()
	for _, primary := range d.Primaries {
		r := StartRedis(tb, &RedisConfig{ReplicaOf: primary, Args: []string{"--requirepass", adminPassword}})
		addRedisUser(r)
		replicas = append(replicas, r)
	}
	return replicas
}

// startLoneSentinel starts a Sentinel that names a primary and never replaces it.
func startLoneSentinel(tb TB, primary string) *Redis {
	tb.Helper()
	r := &Redis{tb: tb, bin: command(tb, redisProgram), password: adminPassword}
	r.prepare = func() ([]string, error) {
		conf := fmt.Sprintf("port %d\nbind 127.0.0.1\ndir %q\nrequirepass %s\nsentinel monitor mymaster %s 2\nsentinel auth-pass mymaster %[3]s\n",
			r.port, r.dir, adminPassword, strings.Replace(primary, ":", " ", 1))
		file := filepath.Join(r.dir, "sentinel.conf")
		return []string{file, "--sentinel"}, os.WriteFile(file, []byte(conf), 0o600)
	}
	startAll(tb, []*Redis{r})
	return r
}

func (d *RedisDeployment) announceProxies(tb TB) {
	tb.Helper()
	var ports []string
	for i, r := range d.Primaries {
		_, port, _ := net.SplitHostPort(d.Addrs[i]) // a listener's address is valid
		r.MustDo("CONFIG", "SET", "cluster-announce-port", port)
		ports = append(ports, port)
	}
	err := poll(changePatience, func(ctx context.Context) error {
		for _, r := range d.Primaries {
			nodes, err := r.ask(ctx, "CLUSTER", "NODES")
			for _, port := range ports {
				if err != nil || !strings.Contains(fmt.Sprint(nodes), ":"+port+"@") {
					return fmt.Errorf("%s does not announce port %s: %v", r.Addr(), port, err)
				}
			}
		}
		return nil
	})
	if err != nil {
		tb.Fatalf("servers: %v", err)
	}
}

// URL returns the deployment's URL, without credentials. The scheme is redis or rediss.
func (d *RedisDeployment) URL(scheme string) string {
	switch hosts := strings.Join(d.Addrs, ","); d.topology {
	case "single":
		return scheme + "://" + hosts
	case "sentinel":
		return scheme + "+sentinel://" + hosts + "/mymaster"
	default:
		return scheme + "+" + d.topology + "://" + hosts
	}
}

// Login returns the URL parameters for [RedisUser], whose password is in a file.
func (d *RedisDeployment) Login(passwordFile string) string {
	params := "username=" + RedisUser + "&password_file=" + passwordFile
	if d.topology == "sentinel" {
		params += "&sentinel_user=" + RedisUser + "&sentinel_password_file=" + passwordFile
	}
	return params
}

// SetPassword replaces the password of [RedisUser] and closes that user's connections.
func (d *RedisDeployment) SetPassword(password string) {
	for _, r := range d.Servers {
		r.MustDo("ACL", "SETUSER", RedisUser, "resetpass", ">"+password)
		r.MustDo("CLIENT", "KILL", "USER", RedisUser)
	}
}

// EachProxy applies a fault, such as (*Proxy).Strand, to all proxies.
func (d *RedisDeployment) EachProxy(fault func(*Proxy)) {
	for _, p := range d.Proxies {
		fault(p)
	}
}

// Snapshot saves an RDB file on each primary. restore kills them all, and starts them on those files.
func (d *RedisDeployment) Snapshot(tb TB) (restore func()) {
	for _, r := range d.Primaries {
		r.MustDo("SAVE")
	}
	return func() {
		for _, r := range d.Primaries {
			r.Kill()
		}
		for _, r := range d.Primaries {
			r.Restart()
			addRedisUser(r)
		}
		if d.topology == "cluster" {
			d.announceProxies(tb)
		}
	}
}
