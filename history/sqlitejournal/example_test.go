package sqlitejournal_test

import (
	"fmt"
	"log"

	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/sqlitejournal"
)

func Example() {
	loc, err := history.Parse("sqlite:///var/lib/app/history.db?max_age=90d&max_size=2GB", nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(loc) // pass it to history.NewRecorder
	// Output: sqlite at /var/lib/app/history.db
}
