/* The checksums of a segment. They are here because the library must build without OpenSSL and zlib. */
#ifndef CHECKSUMS_H
#define CHECKSUMS_H

#include <stddef.h>
#include <stdint.h>

typedef uint32_t crc_table[8][256];

void fill_crc_table(crc_table table);
uint32_t checksum(const uint32_t table[8][256], const uint64_t *words, size_t size); /* zlib's CRC-32 */
void sha256(const uint8_t *message, size_t size, char hex[65]);                      /* FIPS 180-4 */

#endif
