/* The XDR of calls and replies. A decoded reply is one block, which one free() releases. */
#ifndef CODEC_H
#define CODEC_H

#include "codes.h"

#define CODEC(function) ((xdrproc_t) (void (*)(void)) (function))

struct rpc_call {
    unsigned program, version, procedure;
    xdrproc_t encode, decode;
    size_t arguments_size, reply_size; /* of the structs */
};

/* Every reply begins like this one: a header, a code and, for most codes but KV_OK, a kv_error. */
typedef kv_compact_reply any_reply;

/* Decode a string of at most KV_NAME_MAX bytes into a zeroed array that has room for a NUL as well. */
bool_t decode_name(XDR *stream, char *name);

/* Decode the rest of a record of `size` bytes into one block. Return KV_OK, or the reason why not. */
int decode_reply(XDR *stream, size_t size, const struct rpc_call *call, void **reply);

/* Return the value of a property in a successful status, or "". */
const char *status_property(const kv_status_reply *reply, const char *name);

#endif
