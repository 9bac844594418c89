// A shop behind http.TimeoutHandler. Its arguments are its address, and a file in which it notes
// the key of each request.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"time"
)

func main() {
	runs, err := os.OpenFile(os.Args[2], os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		log.Fatal(err)
	}

	pay := func(response http.ResponseWriter, request *http.Request) {
		fmt.Fprintln(runs, request.Header.Get("Idempotency-Key"))
		if request.Header.Get("X-Service") != "busy" {
			time.Sleep(time.Minute)
		}
		response.WriteHeader(http.StatusServiceUnavailable)
	}
	log.Fatal(http.ListenAndServe(os.Args[1], http.TimeoutHandler(http.HandlerFunc(pay), 3*time.Second, "")))
}
