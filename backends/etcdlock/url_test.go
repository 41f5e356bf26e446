package etcdlock

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/storeurl/urltest"
)

func TestURLConfig(t *testing.T) {
	urltest.Table(t, map[string]string{
		"etcd://a,b:1/app/":                                            "[a:2379 b:1] : false app/",
		"etcd:///app ETCDCTL_ENDPOINTS=http://a:1/,b":                  "[a:1 b:2379] : false app/",
		"etcd:// ETCDCTL_ENDPOINTS=https://a:1":                        "[a:1] : true ",
		"etcds:// ETCDCTL_ENDPOINTS=http://a:1":                        "[a:1] : true ",
		"etcd://h ETCDCTL_ENDPOINTS=https://a ETCDCTL_CACERT=x":        "[h:2379] : false ",
		"etcd:// ETCDCTL_ENDPOINTS=unix:///x/s":                        "[unix:///x/s] : false ",
		"etcd://?socket=/x/s":                                          "[unix:///x/s] : false ",
		"etcd://h ETCDCTL_USER=u:p":                                    "[h:2379] u:p false ",
		"etcd://h ETCDCTL_USER=u ETCDCTL_PASSWORD=p":                   "[h:2379] u:p false ",
		"etcd://h ETCDCTL_USER=u":                                      "[h:2379] : false ",
		"etcd://v@h DLM_ETCD_PASSWORD=q ETCDCTL_USER=u:p":              "[h:2379] v:q false ",
		"etcd://v@h ETCDCTL_USER=u:p":                                  "error: given together",
		"etcds://h ETCDCTL_ENDPOINTS=a ETCDCTL_USER=u:p ETCDCTL_KEY=x": "[h:2379] : true ",
		"etcd://h ETCDCTL_ENDPOINTS=a,http://h:2379 ETCDCTL_USER=u:p":  "[h:2379] u:p false ",
		"etcd://": "error: set ETCDCTL_ENDPOINTS",
		"etcd:// ETCDCTL_ENDPOINTS=http://a,https://b": "error: throughout",
		"etcd:// ETCDCTL_ENDPOINTS=a ETCDCTL_CACERT=x": "error: ETCDCTL_CACERT: open x",
		"etcds://h ETCDCTL_CERT=x ETCDCTL_KEY=y":       "error: ETCDCTL_CERT or ETCDCTL_KEY: open x",
	}, func(u *storeurl.URL) string {
		c, _ := urlConfig(u)
		return fmt.Sprintf("%v %s:%s %t %s", c.Endpoints, c.Username, c.Password, c.TLS != nil, u.Prefix())
	})
}
