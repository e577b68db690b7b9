// faults CONTROL PROGRAM ARGUMENTS...
//
// Runs a program on a disk that can be made slow, hung, full or broken while it runs. The file CONTROL says so, in one line:
//
//     slow PATH     every operation takes two seconds
//     syncs PATH N  fsync and fdatasync take N milliseconds longer
//     hung PATH     no operation returns until the fault ends
//     full PATH     what needs room fails with ENOSPC
//     broken PATH   every operation fails with EIO
//
// for the files whose path begins with PATH; an empty file ends it. Operations are those that change or sync a file, and
// those that open one. Reads are left alone, since what was written lately comes from memory on any disk.
//
// A seccomp filter hands these system calls to a second process, which lets them go on, now or later, or answers them with
// an error. So it also sees what is called without the C library, and needs no privileges.

#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/audit.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#if defined(__x86_64__)
#define ARCHITECTURE AUDIT_ARCH_X86_64
#elif defined(__aarch64__)
#define ARCHITECTURE AUDIT_ARCH_AARCH64
#else
#error "not known here"
#endif

#define SLOW_MS 2000
// How soon a change of CONTROL is seen.
#define CONTROL_MS 20
// More calls do not wait at once: a thread makes one, and nodes have fewer threads.
#define DELAYED_MAX 4096
#define ARRAY_LEN(array) (sizeof(array) / sizeof((array)[0]))

enum fault { SOUND, SLOW, SLOW_SYNCS, HUNG, FULL, BROKEN };

// Which argument names the file.
enum names { BY_FD, BY_PATH, BY_FD_AND_PATH };

struct operation {
	int number;
	enum names names;
	// Whether it fails on a full disk; opening does only if it creates.
	int needs_room;
};

static const struct operation OPERATIONS[] = {
	{SYS_write, BY_FD, 1},
	{SYS_pwrite64, BY_FD, 1},
	{SYS_writev, BY_FD, 1},
	{SYS_pwritev, BY_FD, 1},
	{SYS_pwritev2, BY_FD, 1},
	{SYS_fallocate, BY_FD, 1},
	{SYS_ftruncate, BY_FD, 0},
	{SYS_fsync, BY_FD, 0},
	{SYS_fdatasync, BY_FD, 0},
	{SYS_sync_file_range, BY_FD, 0},
	{SYS_syncfs, BY_FD, 0},
	{SYS_openat, BY_FD_AND_PATH, 0},
	{SYS_mkdirat, BY_FD_AND_PATH, 1},
	{SYS_unlinkat, BY_FD_AND_PATH, 0},
	{SYS_renameat2, BY_FD_AND_PATH, 0},
#ifdef SYS_renameat
	{SYS_renameat, BY_FD_AND_PATH, 0},
#endif
#ifdef SYS_open
	{SYS_open, BY_PATH, 0},
	{SYS_creat, BY_PATH, 0},
	{SYS_mkdir, BY_PATH, 1},
	{SYS_rmdir, BY_PATH, 0},
	{SYS_unlink, BY_PATH, 0},
	{SYS_rename, BY_PATH, 0},
#endif
};

// What CONTROL says.
struct order {
	enum fault fault;
	char path[4096];
	long delay_ms;
	long read_at;
};

// Calls that go on later, in the order in which they came, which is that in which they are due.
struct delayed {
	struct {
		__u64 id;
		long due;
	} calls[DELAYED_MAX];
	size_t first, count;
};

static void fail(const char *what)
{
	fprintf(stderr, "faults: %s: %s\n", what, strerror(errno));
	exit(1);
}

static long now_ms(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

static void read_order(const char *control, struct order *order)
{
	long now = now_ms();
	if (order->read_at && now < order->read_at + CONTROL_MS)
		return;
	order->read_at = now;
	order->fault = SOUND;
	FILE *file = fopen(control, "re");
	char word[16];
	order->delay_ms = SLOW_MS;
	if (file && fscanf(file, "%15s %4095s %ld", word, order->path, &order->delay_ms) >= 2)
		order->fault = !strcmp(word, "slow")    ? SLOW
		               : !strcmp(word, "syncs") ? SLOW_SYNCS
		               : !strcmp(word, "hung")  ? HUNG
		               : !strcmp(word, "full")  ? FULL
		                                        : BROKEN;
	if (file)
		fclose(file);
}

// The absolute path of what the call is about, as far as it is known.
static void path_of(const struct seccomp_notif *call, enum names names, char *path, size_t size)
{
	char link[64];
	size_t length = 0;
	const __u64 *arguments = call->data.args;
	path[0] = 0;
	if (names != BY_PATH) {
		if ((int)arguments[0] == AT_FDCWD)
			snprintf(link, sizeof(link), "/proc/%u/cwd", call->pid);
		else
			snprintf(link, sizeof(link), "/proc/%u/fd/%d", call->pid, (int)arguments[0]);
		ssize_t found = readlink(link, path, size - 1);
		length = found > 0 ? found : 0;
		path[length] = 0;
	}
	if (names == BY_FD)
		return;
	char name[4096] = "";
	snprintf(link, sizeof(link), "/proc/%u/mem", call->pid);
	int memory = open(link, O_RDONLY | O_CLOEXEC);
	if (memory >= 0) {
		// The end of the name may be the last byte of what is mapped, and then less is read.
		ssize_t found = pread(memory, name, sizeof(name) - 1, arguments[names == BY_PATH ? 0 : 1]);
		name[found > 0 ? found : 0] = 0;
		close(memory);
	}
	if (name[0] == '/')
		snprintf(path, size, "%s", name);
	else if (length + 1 + strlen(name) < size)
		sprintf(path + length, "/%s", name);
}

static int creates(const struct seccomp_notif *call, const char *path)
{
	const __u64 *arguments = call->data.args;
	int is_open = call->data.nr == SYS_openat && arguments[2] & O_CREAT;
#ifdef SYS_open
	is_open |= call->data.nr == SYS_creat || (call->data.nr == SYS_open && arguments[1] & O_CREAT);
#endif
	return is_open && access(path, F_OK) != 0;
}

// The fault that this call meets.
static enum fault fault_of(const struct seccomp_notif *call, const struct order *order)
{
	if (order->fault == SOUND)
		return SOUND;
	if (order->fault == SLOW_SYNCS && call->data.nr != SYS_fsync && call->data.nr != SYS_fdatasync)
		return SOUND;
	size_t at = 0;
	while (at < ARRAY_LEN(OPERATIONS) && OPERATIONS[at].number != call->data.nr)
		at++;
	char path[8192];
	path_of(call, OPERATIONS[at].names, path, sizeof(path));
	if (strncmp(path, order->path, strlen(order->path)) != 0)
		return SOUND;
	if (order->fault == FULL && !OPERATIONS[at].needs_room && !creates(call, path))
		return SOUND;
	return order->fault;
}

static void answer(int calls, __u64 id, int error)
{
	struct seccomp_notif_resp response = {.id = id, .error = -error};
	if (!error)
		response.flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE;
	// The thread may have been killed meanwhile.
	if (ioctl(calls, SECCOMP_IOCTL_NOTIF_SEND, &response) < 0 && errno != ENOENT)
		fail("answer");
}

static void supervise(int calls, const char *control)
{
	static struct order order;
	static struct delayed delayed;
	for (;;) {
		struct pollfd ready = {.fd = calls, .events = POLLIN};
		long wait = delayed.count ? delayed.calls[delayed.first].due - now_ms() : -1;
		if (poll(&ready, 1, delayed.count && wait < 0 ? 0 : wait) < 0 && errno != EINTR)
			fail("poll");
		while (delayed.count && delayed.calls[delayed.first].due <= now_ms()) {
			read_order(control, &order);
			if (order.fault == HUNG) {
				delayed.calls[delayed.first].due = now_ms() + CONTROL_MS;
				break;
			}
			answer(calls, delayed.calls[delayed.first].id, 0);
			delayed.first = (delayed.first + 1) % DELAYED_MAX;
			delayed.count--;
		}
		if (ready.revents & POLLHUP)
			return; // the program has ended
		if (!(ready.revents & POLLIN))
			continue;
		struct seccomp_notif call = {0};
		if (ioctl(calls, SECCOMP_IOCTL_NOTIF_RECV, &call) < 0)
			continue; // killed between poll and here
		read_order(control, &order);
		enum fault fault = fault_of(&call, &order);
		if ((fault == SLOW || fault == SLOW_SYNCS || fault == HUNG) && delayed.count < DELAYED_MAX) {
			size_t last = (delayed.first + delayed.count++) % DELAYED_MAX;
			delayed.calls[last].id = call.id;
			delayed.calls[last].due = now_ms() + (fault == HUNG ? CONTROL_MS : order.delay_ms);
		} else {
			answer(calls, call.id, fault == FULL ? ENOSPC : fault == BROKEN ? EIO : 0);
		}
	}
}

// Hands over the operations from now on; gives the file descriptor by which they come.
static int install_filter(void)
{
	struct sock_filter filter[16 + 2 * ARRAY_LEN(OPERATIONS)];
	size_t length = 0;
#define ADD(...) filter[length++] = (struct sock_filter)__VA_ARGS__
#define LOAD(field) ADD(BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field)))
#define RETURN(action) ADD(BPF_STMT(BPF_RET | BPF_K, action))
	LOAD(arch);
	ADD(BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, ARCHITECTURE, 1, 0));
	RETURN(SECCOMP_RET_ALLOW);
	// Threads wake each other with writes of eight bytes, thousands of times a second. No file gets so few.
	LOAD(nr);
	ADD(BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_write, 0, 4));
	LOAD(args[2]);
	ADD(BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, 8, 0, 1));
	RETURN(SECCOMP_RET_ALLOW);
	RETURN(SECCOMP_RET_USER_NOTIF);
	for (size_t at = 0; at < ARRAY_LEN(OPERATIONS); at++) {
		ADD(BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, OPERATIONS[at].number, 0, 1));
		RETURN(SECCOMP_RET_USER_NOTIF);
	}
	RETURN(SECCOMP_RET_ALLOW);
	struct sock_fprog program = {.len = length, .filter = filter};
	if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) < 0)
		fail("no new privileges");
	int calls = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
	if (calls < 0)
		fail("seccomp");
	return calls;
}

union control_message {
	char bytes[CMSG_SPACE(sizeof(int))];
	struct cmsghdr aligned;
};

static void send_fd(int socket, int fd)
{
	union control_message control = {0};
	struct iovec byte = {.iov_base = "", .iov_len = 1};
	struct msghdr message = {
		.msg_iov = &byte, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof(control)};
	struct cmsghdr *header = CMSG_FIRSTHDR(&message);
	*header = (struct cmsghdr){.cmsg_len = CMSG_LEN(sizeof(fd)), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
	memcpy(CMSG_DATA(header), &fd, sizeof(fd));
	if (sendmsg(socket, &message, 0) < 0)
		fail("sendmsg");
}

static int receive_fd(int socket)
{
	union control_message control = {0};
	char space;
	struct iovec byte = {.iov_base = &space, .iov_len = 1};
	struct msghdr message = {
		.msg_iov = &byte, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof(control)};
	int fd;
	if (recvmsg(socket, &message, MSG_CMSG_CLOEXEC) <= 0 || !CMSG_FIRSTHDR(&message))
		exit(1); // the other process has said why
	memcpy(&fd, CMSG_DATA(CMSG_FIRSTHDR(&message)), sizeof(fd));
	return fd;
}

int main(int count, char **arguments)
{
	if (count < 3) {
		fprintf(stderr, "usage: faults CONTROL PROGRAM ARGUMENTS...\n");
		return 2;
	}
	int sockets[2];
	if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, sockets) < 0)
		fail("socketpair");
	pid_t supervisor = fork();
	if (supervisor < 0)
		fail("fork");
	if (!supervisor) {
		close(sockets[0]);
		supervise(receive_fd(sockets[1]), arguments[1]);
		return 0;
	}
	// The program keeps this process's id, so that signals to it arrive. Where only parents may look into a process's
	// memory, the supervisor is allowed to.
	prctl(PR_SET_PTRACER, supervisor, 0, 0, 0);
	send_fd(sockets[0], install_filter());
	execvp(arguments[2], arguments + 2);
	fail(arguments[2]);
}
