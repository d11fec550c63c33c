// After two seconds, the member ends in the way that its argument names.
package main

import (
	"fmt"
	"os"
	"time"
)

func main() {
	fmt.Println("ready")
	time.Sleep(2 * time.Second)
	if os.Args[1] == "exits" {
		fmt.Fprintln(os.Stderr, "lost the quorum")
		os.Exit(1)
	}
	panic("invariant broken: term 7 follows 9")
}
