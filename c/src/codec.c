/*
 * Decodes a reply into one block. The Makefile makes rpcgen's codecs call the functions here, which
 * hand libtirpc a part of the block for each array. libtirpc then has nothing to allocate, and so no
 * reason to print that it could not.
 */

#include "codec.h"

#include <sys/param.h>

struct block {
    char *rest;
    size_t room, record_size;
    bool is_full;
};

/* Look ahead at the number of elements, and point to zeroed room for them and a NUL. */
static bool reserve(XDR *stream, char **elements, u_int max_count, size_t element_size)
{
    struct block *block = (struct block *) stream->x_public;
    u_int position = xdr_getpos(stream), count;
    if (!xdr_u_int(stream, &count) || count > MIN(max_count, block->record_size) ||
        !xdr_setpos(stream, position))
        return false;
    size_t size = (count * element_size + 8) / 8 * 8;
    if ((block->is_full = size > block->room))
        return false;
    *elements = block->rest;
    block->rest += size;
    block->room -= size;
    return true;
}

/* libtirpc would read the padding into a static array, which is a data race between threads. */
static bool decode_bytes(XDR *stream, char *bytes, u_int *size, u_int max_size)
{
    char padding[BYTES_PER_XDR_UNIT];
    return xdr_u_int(stream, size) && *size <= max_size && XDR_GETBYTES(stream, bytes, *size) &&
           XDR_GETBYTES(stream, padding, RNDUP(*size) - *size);
}

bool_t decode_name(XDR *stream, char *name)
{
    return decode_bytes(stream, name, &(u_int) {0}, KV_NAME_MAX);
}

bool_t block_xdr_bytes(XDR *stream, char **bytes, u_int *size, u_int max_size)
{
    if (stream->x_op == XDR_DECODE)
        return reserve(stream, bytes, max_size, 1) && decode_bytes(stream, *bytes, size, max_size);
    return (*bytes || !*size) && xdr_bytes(stream, bytes, size, max_size);
}

bool_t block_xdr_string(XDR *stream, char **text, u_int max_size)
{
    return block_xdr_bytes(stream, text, &(u_int) {0}, max_size); /* only in replies */
}

bool_t block_xdr_array(XDR *stream, char **array, u_int *count, u_int max, u_int size, xdrproc_t codec)
{
    return (stream->x_op == XDR_DECODE ? reserve(stream, array, max, size) : *array || !*count) &&
           xdr_array(stream, array, count, max, size, codec);
}

bool_t block_xdr_pointer(XDR *stream, char **pointer, u_int size, xdrproc_t codec)
{
    return reserve(stream, pointer, 1, size) && xdr_pointer(stream, pointer, size, codec); /* likewise */
}

/* The first guess at the size is nearly always enough. The counts in kv.x limit the last. */
int decode_reply(XDR *stream, size_t size, const struct rpc_call *call, void **reply)
{
    u_int position = xdr_getpos(stream);
    size_t head_size = (call->reply_size + 7) / 8 * 8;
    for (size_t room = size + size / 2 + 256;; room *= 2) {
        char *memory = calloc(1, head_size + room);
        if (memory == NULL)
            return KV_NO_MEMORY;
        struct block block = {memory + head_size, room, size, false};
        stream->x_public = (char *) &block;
        bool is_decoded = xdr_setpos(stream, position) && call->decode(stream, memory);
        stream->x_public = NULL;
        if (is_decoded) {
            *reply = memory;
            return KV_OK;
        }
        free(memory);
        if (!block.is_full)
            return KV_BAD_REPLY;
    }
}

const char *status_property(const kv_status_reply *reply, const char *name)
{
    const kv_status_ok *status = &reply->result.kv_status_result_u.ok;
    for (u_int i = 0; i < status->properties.properties_len; i++)
        if (strcmp(status->properties.properties_val[i].name, name) == 0)
            return status->properties.properties_val[i].value;
    return "";
}
