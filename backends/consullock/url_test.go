package consullock

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/storeurl/urltest"
)

func TestURLConfig(t *testing.T) {
	urltest.Table(t, map[string]string{
		"consul://a,b:1 DLM_CONSUL_TOKEN=t":                   "[a:8500 b:1] false t",
		"consuls://a?token=t":                                 "[a:8501] true t",
		"consul:// CONSUL_HTTP_ADDR=a:1":                      "[a:1] false ",
		"consul:// CONSUL_HTTP_ADDR=https://a":                "[a:8501] true ",
		"consul:// CONSUL_HTTP_ADDR=a:1 CONSUL_HTTP_SSL=true": "[a:1] true ",
		"consul://h CONSUL_HTTP_ADDR=a CONSUL_HTTP_SSL=true":  "[h:8500] false ",
		"consul:// CONSUL_HTTP_ADDR=unix:///x/s":              "[/x/s] false ",
		"consuls://h CONSUL_HTTP_ADDR=a CONSUL_CACERT=x":      "[h:8501] true ",
		"consul://":                                "error: set CONSUL_HTTP_ADDR",
		"consuls://h CONSUL_CACERT=x":              "error: CONSUL_CACERT: open x",
		"consuls://h CONSUL_CAPATH=" + t.TempDir(): "error: no certificate in",
	}, func(u *storeurl.URL) string {
		c, addrs := urlConfig(u)
		return fmt.Sprintf("%v %t %s", addrs, c.TLS != nil, c.Token)
	})
}
