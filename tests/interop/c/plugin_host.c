/* plugin_host PLUGIN: uses installed_app.c as a plug-in twice, and forks after each unloading. */
#include <assert.h>
#include <dlfcn.h>
#include <stddef.h>
#include <sys/wait.h>
#include <unistd.h>

int main(int argc, char **argv)
{
    for (int i = 0; i < 2; i++) {
        void *plugin = dlopen(argv[argc - 1], RTLD_NOW);
        assert(plugin != NULL);
        int (*use_store)(void) = (int (*)(void)) dlsym(plugin, "use_store");
        assert(use_store() == 0 && dlclose(plugin) == 0);
        assert(dlopen(argv[argc - 1], RTLD_NOW | RTLD_NOLOAD) == NULL);
        assert(dlopen("libsunrpc-kv.so.0", RTLD_NOW | RTLD_NOLOAD) == NULL);
        if (fork() == 0) /* crashes if the library has left its fork handler behind */
            _exit(0);
        int status;
        assert(wait(&status) > 0 && status == 0);
    }
    return 0;
}
