#include "failure.h"

#include <stdarg.h>
#include <stdio.h>

bool fail(struct failure *failure, int code, const char *format, ...)
{
    if (failure->code == KV_OK) {
        va_list arguments;
        va_start(arguments, format);
        vsnprintf(failure->text, sizeof failure->text, format, arguments);
        va_end(arguments);
        failure->code = code;
    }
    return false;
}
