/* The libcuda.so.1 of the stand-in. cuda-bindings asks it for each function, and driver.py supplies them. */

int PyGILState_Ensure(void);
void PyGILState_Release(int);
int PyRun_SimpleString(const char *);

void *(*find_function)(const char *name); /* driver.py sets it */

int cuGetProcAddress_v2(const char *name, void **function, int version, unsigned long long flags, int *status) {
    if (!find_function) {
        int state = PyGILState_Ensure();
        PyRun_SimpleString("__import__('runpy').run_path(" DRIVER ")");
        PyGILState_Release(state);
    }
    *function = find_function(name);
    if (status) *status = !*function;
    return 0;
}
