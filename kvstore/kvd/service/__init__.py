"""The RPC programs of a node: for clients, operators and other members.

1. Every call is checked and authorized before it does anything.
2. An error is a result with a code, and says whether the change may have happened.
3. A follower forwards a change to the leader. It retries only if the leader cannot have received
   the change.
4. A call waits for its turn until its deadline. The server limits how many calls wait.
5. A call is counted and logged once, by the node that replies to the client.
"""
