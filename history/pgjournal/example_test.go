package pgjournal_test

import (
	"fmt"
	"log"

	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/pgjournal"
)

func Example() {
	loc, err := history.Parse("postgres://app:secret@db.internal:5432/app?max_age=90d", nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(loc) // pass it to history.NewRecorder
	// Output: postgres at db.internal:5432
}
