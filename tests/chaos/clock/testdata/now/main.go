// Command now prints, for each line of input, the wall clock and the monotonic
// time since its start, in seconds.
package main

import (
	"bufio"
	"fmt"
	"os"
	"time"
)

func main() {
	start := time.Now()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(time.Now().Unix(), int(time.Since(start).Seconds()))
	}
}
