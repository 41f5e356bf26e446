package server

import (
	"net/http"
	"regexp"
)

var (
	// ownRoute matches the start of every route. A proxy that exposes only such a
	// path, as with "location /ui/", must not expose the others beneath it.
	ownRoute = regexp.MustCompile(`^/(dlm\.v1\.|grpc\.|metrics|healthz|readyz|openapi\.yaml|ui($|/))`)
	// nestedRoute matches the route at the end of a path.
	nestedRoute = regexp.MustCompile(`/((dlm\.v1|grpc)\.[\w.]+/\w+|metrics|healthz|readyz|openapi\.yaml|ui(/(api/)?[\w.-]*)?|)$`)
)

// underAnyPath serves the routes under a reverse proxy's sub-path too, so that the proxy
// need not strip it. Handlers therefore use only relative links and redirects.
func underAnyPath(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if path := r.URL.Path; !ownRoute.MatchString(path) {
			if route := nestedRoute.FindString(path); route != "" {
				stripped := *r.URL
				stripped.Path, stripped.RawPath = route, ""
				r = r.WithContext(r.Context())
				r.URL = &stripped
			}
		}
		next.ServeHTTP(w, r)
	})
}

// redirectTo keeps the location relative, which http.Redirect would not.
func redirectTo(location string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Location", location)
		w.WriteHeader(http.StatusFound)
	})
}
