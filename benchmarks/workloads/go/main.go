// One workload with etcd's own client, for any servers that have etcd's API.
//
//	load ENDPOINTS fill [KEYS]
//	load ENDPOINTS WORKLOAD CALLERS SECONDS
//	load ENDPOINTS latency KEYS RATE SECONDS
//
// The first form puts the keys. The second one prints the calls per second. ../python_load.py has
// the same workloads. The third one makes RATE gets and RATE puts a second, and prints the
// milliseconds that each get has taken.
package main

import (
	"context"
	"fmt"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
)

const (
	prefix, end  = "/app/", "/app0"
	page         = 500
	watchers     = 1000
	leaseTTL     = 30
	clients      = 8  // the callers share them
	watchClients = 20 // the same, in workloads with watchers
)

var (
	keys  = 20000
	value = strings.Repeat("v", 256)
	ctx   = context.Background()
)

type call func(client *clientv3.Client)

var workloads = map[string]call{
	"put": put,
	"get": get,
	"swap": func(client *clientv3.Client) {
		key := chooseKey(keys)
		reply, err := client.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision(key), ">", 0)).
			Then(clientv3.OpPut(key, value)).Else(clientv3.OpGet(key)).Commit()
		check(err)
		if !reply.Succeeded {
			check(fmt.Errorf("the comparison of %s failed", key))
		}
	},
	"lease": func(client *clientv3.Client) {
		lease, err := client.Grant(ctx, leaseTTL)
		check(err)
		_, err = client.Revoke(ctx, lease.ID)
		check(err)
	},
	"page": func(client *clientv3.Client) {
		read(client, page, chooseKey(keys-page), clientv3.WithRange(end), clientv3.WithLimit(page))
	},
	"prefix": func(client *clientv3.Client) {
		key := chooseKey(keys)
		read(client, 100, key[:len(key)-2], clientv3.WithPrefix())
	},
	"list": func(client *clientv3.Client) { read(client, keys, prefix, clientv3.WithPrefix()) },
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func formatKey(number int) string { return fmt.Sprintf("%s%08d", prefix, number) }

// chooseKey returns one of the first count keys.
func chooseKey(count int) string { return formatKey(rand.Intn(count)) }

func put(client *clientv3.Client) {
	_, err := client.Put(ctx, chooseKey(keys), value)
	check(err)
}

func get(client *clientv3.Client) { read(client, 1, chooseKey(keys)) }

func read(client *clientv3.Client, expected int, key string, options ...clientv3.OpOption) {
	reply, err := client.Get(ctx, key, options...)
	check(err)
	if len(reply.Kvs) != expected {
		check(fmt.Errorf("%d keys instead of %d", len(reply.Kvs), expected))
	}
}

func fill(client *clientv3.Client) {
	for first := 0; first < keys; first += 100 {
		var puts []clientv3.Op
		for number := first; number < first+100; number++ {
			puts = append(puts, clientv3.OpPut(formatKey(number), value))
		}
		_, err := client.Txn(ctx).Then(puts...).Commit()
		check(err)
	}
}

// connect returns clients that have called all endpoints, so that connecting is not measured.
func connect(endpoints []string, count int) []*clientv3.Client {
	pool := make([]*clientv3.Client, count)
	for i := range pool {
		client, err := clientv3.New(clientv3.Config{Endpoints: endpoints})
		check(err)
		for range endpoints {
			_, err = client.Get(ctx, prefix)
			check(err)
		}
		pool[i] = client
	}
	return pool
}

// watch starts the watchers. The channel gets a message whenever each has had one more event.
func watch(pool []*clientv3.Client, prefixOf func(watcher int) string) <-chan struct{} {
	var events int64
	allNotified := make(chan struct{}, 1)
	for i := 0; i < watchers; i++ {
		replies := pool[i%len(pool)].Watch(
			ctx, prefixOf(i), clientv3.WithPrefix(), clientv3.WithCreatedNotify())
		created := <-replies
		check(created.Err())
		go func() {
			for reply := range replies {
				check(reply.Err())
				for range reply.Events {
					if atomic.AddInt64(&events, 1)%watchers == 0 {
						allNotified <- struct{}{}
					}
				}
			}
		}()
	}
	return allNotified
}

// measureRate returns the calls per second of callers that each make one call at a time.
func measureRate(pool []*clientv3.Client, repeated call, callers int, seconds float64) float64 {
	repeated(pool[0]) // as in Python, the first call is not measured
	var count int64
	var group sync.WaitGroup
	start := time.Now()
	for i := 0; i < callers; i++ {
		group.Add(1)
		go func(client *clientv3.Client) {
			defer group.Done()
			for time.Since(start).Seconds() < seconds {
				repeated(client)
				atomic.AddInt64(&count, 1)
			}
		}(pool[i%len(pool)])
	}
	group.Wait()
	return float64(count) / time.Since(start).Seconds()
}

// measureLatencies makes calls at a fixed rate, whether or not the earlier ones have ended. Each time
// counts from the start of its call, so a pause of the server delays all calls that fall into it.
func measureLatencies(client *clientv3.Client, repeated call, rate, seconds int) []time.Duration {
	latencies := make([]time.Duration, rate*seconds)
	var group sync.WaitGroup
	start := time.Now()
	for i := range latencies {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / time.Duration(rate))))
		group.Add(1)
		go func(i int, called time.Time) {
			defer group.Done()
			repeated(client)
			latencies[i] = time.Since(called)
		}(i, time.Now())
	}
	group.Wait()
	return latencies
}

func parseInt(text string) int {
	number, err := strconv.Atoi(text)
	check(err)
	return number
}

func main() {
	endpoints, workload := strings.Split(os.Args[1], ","), os.Args[2]
	var pool []*clientv3.Client
	var repeated call
	switch workload {
	case "fill":
		if len(os.Args) > 3 {
			keys = parseInt(os.Args[3])
		}
		fill(connect(endpoints, 1)[0])
		return
	case "latency":
		keys, pool = parseInt(os.Args[3]), connect(endpoints, 2)
		rate, seconds := parseInt(os.Args[4]), parseInt(os.Args[5])
		go measureLatencies(pool[0], put, rate, seconds)
		for _, latency := range measureLatencies(pool[1], get, rate, seconds) {
			fmt.Println(latency.Seconds() * 1000)
		}
		return
	case "fanout":
		pool = connect(endpoints, watchClients)
		allNotified := watch(pool, func(int) string { return "/flag" })
		repeated = func(client *clientv3.Client) {
			_, err := client.Put(ctx, "/flag", value)
			check(err)
			<-allNotified
		}
	case "idle":
		pool, repeated = connect(endpoints, watchClients), put
		watch(pool, func(watcher int) string { return fmt.Sprintf("/idle/%d/", watcher) })
	default:
		pool, repeated = connect(endpoints, clients), workloads[workload]
	}
	callers := parseInt(os.Args[3])
	seconds, err := strconv.ParseFloat(os.Args[4], 64)
	check(err)
	fmt.Println(measureRate(pool, repeated, callers, seconds))
}
