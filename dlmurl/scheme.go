package dlmurl

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/go-dlm/dlm/internal/urltext"
)

// unknownScheme explains what to write in place of an unregistered scheme.
func unknownScheme(scheme, text string) error {
	switch scheme {
	case "http", "tcp", "grpc":
		return fmt.Errorf("%s:// does not identify the store; write etcd://, consul://, redis:// or dlm:// instead", scheme)
	case "https":
		return errors.New("https:// does not identify the store; write etcds://, consuls:// or dlms:// instead")
	case "file", "sqlite3":
		return errors.New("write sqlite:///PATH, or the plain path")
	case "k8s", "kube":
		return errors.New("write kubernetes://NAMESPACE")
	case "kubernetes":
		return errors.New("this program was built without kubernetes://; import github.com/go-dlm/dlm/backends/kubelock/kubeurl")
	case "jdbc":
		return errors.New("remove jdbc: from the start of the URL")
	case "redis", "rediss", "postgres", "postgresql", "mysql", "mariadb", "etcd", "etcds", "consul", "consuls", "zk", "zks", "sqlite":
		return fmt.Errorf("this program was built without %s://; import its package from github.com/go-dlm/dlm/backends", scheme)
	}
	if !strings.HasPrefix(text, scheme+"://") {
		return urltext.ErrNoScheme
	}
	if name, driver, ok := strings.Cut(scheme, "+"); ok && (strings.HasPrefix(name, "postgres") || name == "mysql" || name == "mariadb") { // as in SQLAlchemy
		return fmt.Errorf("remove +%s from the scheme", driver)
	}
	return fmt.Errorf("unknown scheme %q, must be one of: %s", scheme, cmp.Or(strings.Join(Schemes(), ", "), "(no backend is imported)"))
}
