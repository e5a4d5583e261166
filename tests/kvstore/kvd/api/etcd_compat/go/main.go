// Tests a server of etcd's API with etcd's own Go client and its recipes. Panics if a result is wrong.
//
//	program ENDPOINT,... FEATURE
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	recipe "go.etcd.io/etcd/contrib/recipes"
)

var (
	ctx    = context.Background()
	client *clientv3.Client
)

var features = map[string]func(){
	"ranges":       ranges,
	"transactions": transactions,
	"mutex":        mutex,
	"election":     election,
	"watch":        watch,
	"lease":        lease,
	"recipes":      recipes,
	"failover":     failover,
	"restarts":     restarts,
}

func main() {
	var err error
	client, err = clientv3.New(clientv3.Config{
		Endpoints:   strings.Split(os.Args[1], ","),
		DialTimeout: time.Minute,
	})
	check(err)
	features[os.Args[2]]()
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func expect(condition bool, values ...interface{}) {
	if !condition {
		panic(fmt.Sprintf("unexpected: %v", values))
	}
}

func put(key, value string, options ...clientv3.OpOption) {
	_, err := client.Put(ctx, key, value, options...)
	check(err)
}

func get(key string, options ...clientv3.OpOption) *clientv3.GetResponse {
	response, err := client.Get(ctx, key, options...)
	check(err)
	return response
}

func session() *concurrency.Session {
	session, err := concurrency.NewSession(client)
	check(err)
	return session
}

// runConcurrently runs a function `count` times at the same time, and waits for all.
func runConcurrently(count int, run func(number int)) {
	done := make(chan bool)
	for i := 0; i < count; i++ {
		go func(number int) {
			run(number)
			done <- true
		}(i)
	}
	for i := 0; i < count; i++ {
		<-done
	}
}

func ranges() {
	for i := 0; i < 100; i++ {
		put(fmt.Sprintf("range/%02d", i), "x")
	}
	last := clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend)
	response := get("range/", clientv3.WithPrefix(), last, clientv3.WithLimit(3))
	expect(string(response.Kvs[0].Key) == "range/99" && len(response.Kvs) == 3, response)
	expect(response.Count == 100 && response.More, response)
	deleted, err := client.Delete(ctx, "range/", clientv3.WithPrefix(), clientv3.WithPrevKV())
	check(err)
	expect(deleted.Deleted == 100 && len(deleted.PrevKvs) == 100, deleted)
}

// transactions lets workers add links to one chain. Each link names the previous head, so a lost
// update or half a transaction would leave a link that cannot be reached from the final head.
func transactions() {
	const workers, linksPerWorker = 6, 10
	runConcurrently(workers, func(worker int) {
		for i := 0; i < linksPerWorker; i++ {
			link := fmt.Sprintf("chain/%d-%d", worker, i)
			_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
				stm.Put(link, stm.Get("head"))
				stm.Put("head", link)
				return nil
			})
			check(err)
		}
	})
	current := get("head").Kvs[0]
	expect(current.Version == workers*linksPerWorker, current)
	for i := 0; i < workers*linksPerWorker; i++ {
		expect(len(current.Value) > 0, "the chain ends after", i)
		current = get(string(current.Value)).Kvs[0]
		expect(current.Version == 1, current)
	}
	expect(len(current.Value) == 0, current)
}

func mutex() {
	held := make(chan bool, 1)
	runConcurrently(5, func(int) {
		lock := concurrency.NewMutex(session(), "mutex")
		for i := 0; i < 4; i++ {
			check(lock.Lock(ctx))
			select {
			case held <- true:
			default:
				panic("two owners of the lock")
			}
			time.Sleep(time.Millisecond)
			<-held
			check(lock.Unlock(ctx))
		}
	})
}

func election() {
	first := concurrency.NewElection(session(), "election")
	second := concurrency.NewElection(session(), "election")
	check(first.Campaign(ctx, "first"))
	won := make(chan error)
	go func() { won <- second.Campaign(ctx, "second") }()
	for len(get("election/", clientv3.WithPrefix()).Kvs) < 2 {
		time.Sleep(10 * time.Millisecond)
	}
	leader, err := second.Leader(ctx)
	check(err)
	expect(string(leader.Kvs[0].Value) == "first", leader)
	check(first.Resign(ctx))
	check(<-won)
	leader, err = first.Leader(ctx)
	check(err)
	expect(string(leader.Kvs[0].Value) == "second", leader)
}

func watch() {
	events := client.Watch(ctx, "watch/", clientv3.WithPrefix(), clientv3.WithPrevKV(),
		clientv3.WithCreatedNotify())
	<-events
	go func() {
		for i := 0; i < 300; i++ {
			put("watch/key", fmt.Sprint(i))
		}
	}()
	for expected := 0; expected < 300; {
		response := <-events
		check(response.Err())
		for _, event := range response.Events {
			expect(string(event.Kv.Value) == fmt.Sprint(expected), expected, event)
			expect(expected == 0 || string(event.PrevKv.Value) == fmt.Sprint(expected-1), expected, event)
			expected++
		}
	}
}

func lease() {
	lease, err := client.Grant(ctx, 2)
	check(err)
	put("leased", "x", clientv3.WithLease(lease.ID))
	event := <-client.Watch(ctx, "leased", clientv3.WithFilterPut())
	expect(event.Events[0].Type == clientv3.EventTypeDelete, event)
	expect(len(get("leased").Kvs) == 0)
}

func recipes() {
	queue := recipe.NewQueue(client, "queue")
	check(queue.Enqueue("first"))
	check(queue.Enqueue("second"))
	value, err := queue.Dequeue()
	check(err)
	expect(value == "first", value)

	priorities := recipe.NewPriorityQueue(client, "priorities")
	check(priorities.Enqueue("later", 9))
	check(priorities.Enqueue("now", 1))
	value, err = priorities.Dequeue()
	check(err)
	expect(value == "now", value)

	barrier := recipe.NewBarrier(client, "barrier")
	check(barrier.Hold())
	go func() { check(barrier.Release()) }()
	check(barrier.Wait())

	lock := recipe.NewRWMutex(session(), "rw")
	check(lock.RLock())
	check(lock.RUnlock())
	check(lock.Lock())
	check(lock.Unlock())

	runConcurrently(2, func(int) {
		double := recipe.NewDoubleBarrier(session(), "double", 2)
		check(double.Enter())
		check(double.Leave())
	})
}

// failover holds a lock while the test kills the leader, and reads a line when that is done.
func failover() {
	owner, err := concurrency.NewSession(client, concurrency.WithTTL(30))
	check(err)
	lock := concurrency.NewMutex(owner, "failover")
	check(lock.Lock(ctx))
	fmt.Println("locked")
	bufio.NewReader(os.Stdin).ReadString('\n')
	for lastTTL := int64(1 << 32); ; time.Sleep(100 * time.Millisecond) {
		lease, err := client.TimeToLive(ctx, owner.Lease())
		check(err)
		expect(lease.TTL > 0, lease)
		if lease.TTL > lastTTL { // the session has renewed it
			break
		}
		lastTTL = lease.TTL
	}
	expect(len(get(lock.Key()).Kvs) == 1)
	check(lock.Unlock(ctx))
}

// restarts puts keys while the test restarts nodes, and reads a line when that is done.
func restarts() {
	done, cancel := context.WithCancel(ctx)
	put("restarts", "x")
	fmt.Println("writing")
	go func() {
		bufio.NewReader(os.Stdin).ReadString('\n')
		cancel()
	}()
	runConcurrently(4, func(int) {
		for ; done.Err() == nil; time.Sleep(10 * time.Millisecond) {
			put("restarts", "x")
		}
	})
}
