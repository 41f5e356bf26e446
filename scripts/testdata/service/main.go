// Command service stands for a user's program, to which install-check.sh adds dlm.
// It stops working if its versions of OpenTelemetry or client-go rise.
package main

import (
	"log"

	"go.opentelemetry.io/otel/sdk/resource"
	semconv "go.opentelemetry.io/otel/semconv/v1.39.0"
	"k8s.io/client-go/rest"
)

// useDLM is set by the file that install-check.sh adds.
var useDLM = func() error { return nil }

func main() {
	// Merge fails if the SDK has another schema URL than the imported semconv.
	own := resource.NewWithAttributes(semconv.SchemaURL, semconv.ServiceName("service"))
	if _, err := resource.Merge(resource.Default(), own); err != nil {
		log.Fatal(err)
	}
	if _, err := rest.HTTPClientFor(&rest.Config{}); err != nil {
		log.Fatal(err)
	}
	if err := useDLM(); err != nil {
		log.Fatal(err)
	}
}
