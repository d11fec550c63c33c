// Two goroutines increment a counter in a file without a lock. Prints in how many of 20 rounds an update was lost.
// They interleave only if the monitor thread takes the processor from one of them during a system call.
package main

import (
	"fmt"
	"os"
	"strconv"
	"time"
)

func read() int {
	text, _ := os.ReadFile("counter")
	value, _ := strconv.Atoi(string(text))
	return value
}

func write(value int) {
	os.WriteFile("counter", []byte(strconv.Itoa(value)), 0o644)
}

func increment(done chan bool) {
	for step := 0; step < 20; step++ {
		write(read() + 1)
	}
	done <- true
}

func main() {
	lostRounds := 0
	for round := 0; round < 20; round++ {
		write(0)
		time.Sleep(50 * time.Millisecond)
		done := make(chan bool)
		go increment(done)
		go increment(done)
		<-done
		<-done
		if read() != 40 {
			lostRounds++
		}
	}
	fmt.Println(lostRounds)
}
