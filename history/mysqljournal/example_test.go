package mysqljournal_test

import (
	"fmt"
	"log"

	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/mysqljournal"
)

func Example() {
	loc, err := history.Parse("mysql://app:secret@db.internal:3306/app?max_age=90d", nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(loc) // pass it to history.NewRecorder
	// Output: mysql at db.internal:3306
}
